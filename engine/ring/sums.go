package ring

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/pairing/paths"
)

// sums orders the sums by which rooms are verified, for engines with and without a ring.
type sums struct {
	*core
	summers []*summer
}

// summer holds the sums of one engine, while it has any.
type summer struct {
	engine     messages.Engine
	jobs       []*sumJob // the next turn is the first that has an order left
	open       map[uint64]openSum
	answeredAt time.Time // of the engine's last Done
}

// sumJob is a Sum that is neither answered nor withdrawn.
type sumJob struct {
	Sum
	since           time.Time
	given, answered int // of its orders
	sums            map[string]uint64
}

// openSum is a SumOrder that its engine has not answered. It outlives a job that is withdrawn.
type openSum struct {
	job   *sumJob
	table *sumTable
}

func (su *sums) summerOf(e messages.Engine) *summer {
	return find(su.summers, func(s *summer) bool { return s.engine == e })
}

func (su *sums) onSum(ev Sum) {
	s := su.summerOf(ev.Engine)
	if s == nil {
		s = &summer{engine: ev.Engine, open: map[uint64]openSum{}}
		su.summers = append(su.summers, s)
	}
	s.jobs = append(s.jobs, &sumJob{Sum: ev, since: su.now, sums: map[string]uint64{}})
	su.wakeBy(su.now.Add(su.limits.Patience))
	su.giveSums(s)
}

// giveSums gives orders to an engine, by rooms in turn. It forgets a summer that has nothing left.
func (su *sums) giveSums(s *summer) {
	for len(s.open) < sumsOpenMost {
		j := find(s.jobs, func(j *sumJob) bool { return j.given < len(j.Plan.tables) })
		if j == nil {
			break
		}
		id, table := su.newID(), j.Plan.tables[j.given]
		s.open[id] = openSum{j, table}
		j.given++
		su.emit(SumOrder{Engine: s.engine, ID: id, Room: j.Room, Columns: j.Plan.columns, Table: table.Table})
		var behind []*sumJob
		s.jobs = slices.DeleteFunc(s.jobs, func(other *sumJob) bool {
			if other.Room == j.Room {
				behind = append(behind, other)
			}
			return other.Room == j.Room
		})
		s.jobs = append(s.jobs, behind...)
	}
	if len(s.jobs)+len(s.open) == 0 {
		remove(&su.summers, s)
	}
}

func (su *sums) onSumsDone(ev Done) {
	s := su.summerOf(ev.Engine)
	if s == nil {
		return
	}
	s.answeredAt = su.now
	for _, a := range ev.Sums {
		o, open := s.open[a.Order]
		delete(s.open, a.Order)
		if !open || !slices.Contains(s.jobs, o.job) {
			continue
		}
		err := errors.New(messages.CutText(a.Error, errorBytesMost))
		if a.Error == "" {
			err = o.table.addTo(o.job.sums, a.Results)
		}
		o.job.answered++
		if err != nil {
			su.endSum(s, o.job, fmt.Errorf("engine %s could not checksum its cache: %w", s.engine, err))
		} else if o.job.answered == len(o.job.Plan.tables) {
			su.endSum(s, o.job, nil)
		}
	}
	su.giveSums(s)
}

func (su *sums) endSum(s *summer, j *sumJob, err error) {
	remove(&s.jobs, j)
	su.emit(Summed{Engine: s.engine, Room: j.Room, Grant: j.Grant, Sums: j.sums, Err: err})
}

// withdraw forgets some sums, so that no order for them follows the end of their room.
func (su *sums) withdraw(which func(*sumJob) bool) {
	for _, s := range slices.Clone(su.summers) {
		s.jobs = slices.DeleteFunc(s.jobs, which)
		su.giveSums(s)
	}
}

// tick fails the sums that have waited for the time Patience since their engine last answered anything.
func (su *sums) tick() {
	for _, s := range slices.Clone(su.summers) {
		for _, j := range slices.Clone(s.jobs) {
			due := j.since.Add(su.limits.Patience)
			if s.answeredAt.After(j.since) {
				due = s.answeredAt.Add(su.limits.Patience)
			}
			if su.now.Before(due) {
				su.wakeBy(due)
				continue
			}
			su.endSum(s, j, paths.Stall(fmt.Sprintf("engine %s has checksummed nothing of its cache for %v: its GPU may hang, or its process may be stopped", s.engine, su.limits.Patience)))
		}
	}
}
