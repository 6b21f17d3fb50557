package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"kvferry/actors/observe"
	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
)

// secondsBuckets range from a small room on one host to the engines' default limit for a room.
var secondsBuckets = []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300}

// Rooms counts ended rooms. All its series exist from the start, because rate() misses the event that
// creates a series.
type Rooms struct {
	registry        *prometheus.Registry
	prefill, decode side
	added           prometheus.Observer
	verified        map[check]prometheus.Counter
}

// check is the labels of kvferry_verified_rooms_total.
type check struct{ path, result string }

// side holds the series of one role, so that counting a complete room looks up no labels.
type side struct {
	complete, failed, bytes prometheus.Counter
	failures, rankFailures  *prometheus.CounterVec
	whole                   prometheus.Observer
	stages                  [engine.Stages]prometheus.Observer // nil for the stages of the other role
}

// NewRooms returns counters that are all 0.
func NewRooms() *Rooms {
	registry := prometheus.NewRegistry()
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return promauto.With(registry).NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	histogram := func(name, help string, labels ...string) *prometheus.HistogramVec {
		return promauto.With(registry).NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: secondsBuckets}, labels)
	}
	var (
		rooms        = counter("kvferry_rooms_total", "Ended rooms, once per side.", "role", "outcome")
		failures     = counter("kvferry_room_failures_total", "Failed rooms by cause, once per side.", "role", "class", "kind")
		rankFailures = counter("kvferry_rank_failures_total", "Failed rooms, once for each rank that saw the failure.", "role", "class")
		checks       = counter("kvferry_verified_rooms_total", "Rooms whose bytes have all arrived, by the result of comparing their checksums; once for each decode rank.", "path", "result")
		sent         = counter("kvferry_sent_bytes_total", "Bytes of complete rooms at prefill.")
		received     = counter("kvferry_received_bytes_total", "Bytes of complete rooms at decode.")
		whole        = histogram("kvferry_room_duration_seconds", "Duration of complete rooms, from their request's arrival to the outcome.", "role")
		added        = histogram("kvferry_room_added_seconds", "Time that the transfer has added to a request, after prefill had computed it and decode had pages.")
		stages       = histogram("kvferry_room_stage_duration_seconds", "Time of complete rooms in each stage.", "role", "stage")
	)
	newSide := func(prefill bool, bytes *prometheus.CounterVec) side {
		role := observe.Role(prefill)
		s := side{
			complete:     rooms.WithLabelValues(role, status.Complete),
			failed:       rooms.WithLabelValues(role, status.Failed),
			bytes:        bytes.WithLabelValues(),
			failures:     failures.MustCurryWith(prometheus.Labels{"role": role}),
			rankFailures: rankFailures.MustCurryWith(prometheus.Labels{"role": role}),
			whole:        whole.WithLabelValues(role),
		}
		for stage := range engine.Stages {
			if (&engine.Report{Prefill: prefill}).Has(stage) {
				s.stages[stage] = stages.WithLabelValues(role, stage.String())
			}
		}
		for _, r := range everyFailure() {
			s.failures.WithLabelValues(r.Class(), kindOf(r))
			s.rankFailures.WithLabelValues(r.Class())
		}
		return s
	}
	verified := map[check]prometheus.Counter{}
	for _, path := range []string{"mapped", "peer", "fabric", "direct", "ring", "unknown"} {
		for _, result := range []string{"equal", "different", "unchecked"} {
			verified[check{path, result}] = checks.WithLabelValues(path, result)
		}
	}
	return &Rooms{registry, newSide(true, sent), newSide(false, received), added.WithLabelValues(), verified}
}

// everyFailure returns each kind of failure in the first and in the last stage. A failure's class depends
// on its kind and its stage.
func everyFailure() (all []*engine.Report) {
	for kind := range messages.CauseKind_name {
		early := engine.Report{Outcome: &messages.Outcome{Cause: &messages.Cause{Kind: messages.CauseKind(kind)}}}
		late := early
		late.Landed = time.Unix(1, 0)
		all = append(all, &early, &late)
	}
	return all
}

// kindOf returns the kind of a failure. A peer can send any number, so unknown kinds share one name.
func kindOf(r *engine.Report) string {
	kind := r.Outcome.GetCause().GetKind()
	if _, known := messages.CauseKind_name[int32(kind)]; !known {
		kind = messages.CauseKind_CAUSE_UNSPECIFIED
	}
	return kind.Name()
}

// Record is an observe.Sink.
func (m *Rooms) Record(batch []*engine.Report) {
	for _, r := range batch {
		s := &m.decode
		if r.Prefill {
			s = &m.prefill
		}
		if c := m.verified[check{r.Path, r.Check}]; c != nil {
			c.Inc()
		}
		if r.Summarizes() {
			took, _ := r.Split(r.Ended)
			m.added.Observe(engine.Added(took).Seconds())
		}
		if r.Outcome.GetComplete() {
			s.countComplete(r)
		} else {
			s.countFailed(r)
		}
	}
}

func (s *side) countComplete(r *engine.Report) {
	s.bytes.Add(float64(r.Bytes)) // each rank moves its own part
	if r.First() {
		s.complete.Inc()
	}
	if !r.Representative() {
		return
	}
	took, _ := r.Split(r.Ended)
	var whole time.Duration
	for stage, histogram := range s.stages {
		if histogram != nil {
			histogram.Observe(took[stage].Seconds())
			whole += took[stage]
		}
	}
	s.whole.Observe(whole.Seconds())
}

func (s *side) countFailed(r *engine.Report) {
	class := r.Class()
	s.rankFailures.WithLabelValues(class).Inc()
	if r.First() {
		s.failed.Inc()
		s.failures.WithLabelValues(class, kindOf(r)).Inc()
	}
}
