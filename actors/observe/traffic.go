package observe

import (
	"maps"
	"slices"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
)

type pairName struct{ prefill, decode string }

func pairOf(r *engine.Report) pairName {
	if r.Prefill {
		return pairName{r.Engine.Instance, r.Partner}
	}
	return pairName{r.Partner, r.Engine.Instance}
}

// traffic sums the ended rooms of one pair.
type traffic struct {
	complete, failed, bytes uint64
	failure                 *engine.Report
	used                    time.Time
	recent                  [rateSlots + 1]slot // the extra slot is the one that is still filling
}

type slot struct{ number, bytes uint64 }

func slotOf(t time.Time) uint64 { return uint64(t.UnixNano()) / uint64(rateWindow/rateSlots) }

// addTraffic counts an ended room. The caller holds r.mu.
func (r *Recorder) addTraffic(report *engine.Report) {
	if report.Partner == "" {
		return
	}
	t := r.pairs[pairOf(report)]
	if t == nil {
		if len(r.pairs) == pairsKept {
			delete(r.pairs, slices.MinFunc(slices.Collect(maps.Keys(r.pairs)), func(a, b pairName) int { return r.pairs[a].used.Compare(r.pairs[b].used) }))
		}
		t = &traffic{}
		r.pairs[pairOf(report)] = t
	}
	t.add(report)
}

func (t *traffic) add(report *engine.Report) {
	var rooms uint64
	t.used = report.Ended
	if report.First() {
		rooms = 1
	}
	if !report.Outcome.GetComplete() {
		t.failed, t.failure = t.failed+rooms, report
		return
	}
	t.complete, t.bytes = t.complete+rooms, t.bytes+report.Bytes
	number := slotOf(report.Ended)
	s := &t.recent[number%uint64(len(t.recent))]
	if s.number != number {
		*s = slot{number: number}
	}
	s.bytes += report.Bytes
}

// pairNames returns the pairs that have totals, in any order.
func (r *Recorder) pairNames() []pairName {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.pairs))
}

// Traffic returns the totals of this node's engines for a pair.
func (r *Recorder) Traffic(now time.Time, prefill, decode string) status.Traffic {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.pairs[pairName{prefill, decode}]
	if t == nil {
		return status.Traffic{}
	}
	sum := status.Traffic{Complete: t.complete, Failed: t.failed, Bytes: t.bytes}
	for _, s := range t.recent {
		if age := slotOf(now) - s.number; age >= 1 && age <= rateSlots {
			sum.BytesPerSecond += float64(s.bytes) / rateWindow.Seconds()
		}
	}
	if f := t.failure; f != nil {
		sum.LastFailure = &status.Failure{Room: f.Room.Room, Attempt: f.Room.Attempt, Time: f.Ended, Cause: *causeOf(f)}
	}
	return sum
}
