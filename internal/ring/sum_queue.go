package ring

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/internal/paths"
	"kvferry/messages"
)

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

func (m *Machine) summerOf(e messages.Engine) *summer {
	return find(m.summers, func(s *summer) bool { return s.engine == e })
}

func (m *Machine) onSum(ev Sum) {
	s := m.summerOf(ev.Engine)
	if s == nil {
		s = &summer{engine: ev.Engine, open: map[uint64]openSum{}}
		m.summers = append(m.summers, s)
	}
	s.jobs = append(s.jobs, &sumJob{Sum: ev, since: m.now, sums: map[string]uint64{}})
	m.wakeBy(m.now.Add(m.limits.Patience))
	m.giveSums(s)
}

// giveSums gives orders to an engine, by rooms in turn. It forgets a summer that has nothing left.
func (m *Machine) giveSums(s *summer) {
	for len(s.open) < sumsOpenMost {
		j := find(s.jobs, func(j *sumJob) bool { return j.given < len(j.Plan.tables) })
		if j == nil {
			break
		}
		id, table := m.newID(), j.Plan.tables[j.given]
		s.open[id] = openSum{j, table}
		j.given++
		m.emit(SumOrder{Engine: s.engine, ID: id, Room: j.Room, Columns: j.Plan.columns, Table: table.Table})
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
		remove(&m.summers, s)
	}
}

func (m *Machine) onSumsDone(ev Done) {
	s := m.summerOf(ev.Engine)
	if s == nil {
		return
	}
	s.answeredAt = m.now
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
			m.endSum(s, o.job, fmt.Errorf("engine %s could not sum its cache: %w", s.engine, err))
		} else if o.job.answered == len(o.job.Plan.tables) {
			m.endSum(s, o.job, nil)
		}
	}
	m.giveSums(s)
}

func (m *Machine) endSum(s *summer, j *sumJob, err error) {
	remove(&s.jobs, j)
	m.emit(Summed{Engine: s.engine, Room: j.Room, Grant: j.Grant, Sums: j.sums, Err: err})
}

// withdrawSums forgets some sums, so that no order for them follows the end of their room.
func (m *Machine) withdrawSums(which func(*sumJob) bool) {
	for _, s := range slices.Clone(m.summers) {
		s.jobs = slices.DeleteFunc(s.jobs, which)
		m.giveSums(s)
	}
}

// tickSums fails the sums that have waited for the time Patience since their engine last answered anything.
func (m *Machine) tickSums() {
	for _, s := range slices.Clone(m.summers) {
		for _, j := range slices.Clone(s.jobs) {
			due := j.since.Add(m.limits.Patience)
			if s.answeredAt.After(j.since) {
				due = s.answeredAt.Add(m.limits.Patience)
			}
			if m.now.Before(due) {
				m.wakeBy(due)
				continue
			}
			m.endSum(s, j, paths.Stall(fmt.Sprintf("engine %s has summed nothing of its cache for %v: its process may be stopped or busy", s.engine, m.limits.Patience)))
		}
	}
}
