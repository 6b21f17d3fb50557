package sums

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/engine/packing"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// Request asks for the sums of some rows of an engine's cache.
type Request struct {
	Engine messages.Engine
	Room   messages.RoomID
	Tag    rdma.Tag // 0 at a receiver
	Grant  rdma.GrantID
	Plan   Plan // has at least one row
}

// Result answers a Request, with a sum for each component.
type Result struct {
	Engine messages.Engine
	Room   messages.RoomID
	Grant  rdma.GrantID
	Sums   map[string]uint64
	Err    error
}

// Order tells an engine to sum rows of its cache; see Sum in engine.proto. For a mapped cache, the node calls Apply.
type Order struct {
	Engine  messages.Engine
	ID      uint64
	Room    messages.RoomID
	Columns []byte
	Table   packing.Table
}

// Answer answers an Order; see Summed in engine.proto.
type Answer struct {
	Order   uint64
	Results []byte
	Error   string
}

// Queue holds the requests and open orders of a node's engines. All its exported fields must be set.
type Queue struct {
	Patience time.Duration // how long an engine may answer nothing
	NewID    func() uint64 // of an order
	Give     func(Order)
	End      func(Result)

	summers []*summer
}

// summer holds the sums of one engine, while it has any.
type summer struct {
	engine     messages.Engine
	jobs       []*job // the next turn is the first that has an order left
	open       map[uint64]openOrder
	answeredAt time.Time // of the engine's last answer to any order
}

// job is a Request that is neither answered nor withdrawn.
type job struct {
	Request
	since           time.Time
	given, answered int // of its orders
	sums            map[string]uint64
}

// openOrder is an Order that its engine has not answered. It outlives a job that is withdrawn.
type openOrder struct {
	job   *job
	table *sumTable
}

// Engines counts the engines that have a request or an open order.
func (q *Queue) Engines() int { return len(q.summers) }

func (q *Queue) summerOf(e messages.Engine) *summer {
	if i := slices.IndexFunc(q.summers, func(s *summer) bool { return s.engine == e }); i >= 0 {
		return q.summers[i]
	}
	return nil
}

// Add queues a request. Tick is due for it after the time Patience.
func (q *Queue) Add(now time.Time, r Request) {
	s := q.summerOf(r.Engine)
	if s == nil {
		s = &summer{engine: r.Engine, open: map[uint64]openOrder{}}
		q.summers = append(q.summers, s)
	}
	s.jobs = append(s.jobs, &job{Request: r, since: now, sums: map[string]uint64{}})
	q.giveOrders(s)
}

// giveOrders gives orders to an engine, by rooms in turn. It forgets a summer that has nothing left.
func (q *Queue) giveOrders(s *summer) {
	for len(s.open) < OpenMost {
		i := slices.IndexFunc(s.jobs, func(j *job) bool { return j.given < len(j.Plan.tables) })
		if i < 0 {
			break
		}
		j := s.jobs[i]
		id, table := q.NewID(), j.Plan.tables[j.given]
		s.open[id] = openOrder{j, table}
		j.given++
		q.Give(Order{Engine: s.engine, ID: id, Room: j.Room, Columns: j.Plan.columns, Table: table.Table})
		var behind []*job
		s.jobs = slices.DeleteFunc(s.jobs, func(other *job) bool {
			if other.Room == j.Room {
				behind = append(behind, other)
			}
			return other.Room == j.Room
		})
		s.jobs = append(s.jobs, behind...)
	}
	if len(s.jobs)+len(s.open) == 0 {
		q.Forget(s.engine)
	}
}

// Answered takes the answers of an engine. It is also called without any, when the engine has answered other orders.
func (q *Queue) Answered(now time.Time, e messages.Engine, answers []Answer) {
	s := q.summerOf(e)
	if s == nil {
		return
	}
	s.answeredAt = now
	for _, a := range answers {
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
			q.end(s, o.job, fmt.Errorf("engine %s could not checksum its cache: %w", s.engine, err))
		} else if o.job.answered == len(o.job.Plan.tables) {
			q.end(s, o.job, nil)
		}
	}
	q.giveOrders(s)
}

func (q *Queue) end(s *summer, j *job, err error) {
	s.jobs = slices.DeleteFunc(s.jobs, func(other *job) bool { return other == j })
	q.End(Result{Engine: s.engine, Room: j.Room, Grant: j.Grant, Sums: j.sums, Err: err})
}

// Withdraw forgets some requests, so that no order for them follows the end of their room.
func (q *Queue) Withdraw(which func(*Request) bool) {
	for _, s := range slices.Clone(q.summers) {
		s.jobs = slices.DeleteFunc(s.jobs, func(j *job) bool { return which(&j.Request) })
		q.giveOrders(s)
	}
}

// Forget drops the requests and open orders of an engine, without results.
func (q *Queue) Forget(e messages.Engine) {
	q.summers = slices.DeleteFunc(q.summers, func(s *summer) bool { return s.engine == e })
}

// Tick fails the requests that have waited for the time Patience since their engine last answered anything.
// It returns when it is next due, or the zero time.
func (q *Queue) Tick(now time.Time) (next time.Time) {
	for _, s := range slices.Clone(q.summers) {
		for _, j := range slices.Clone(s.jobs) {
			due := j.since.Add(q.Patience)
			if s.answeredAt.After(j.since) {
				due = s.answeredAt.Add(q.Patience)
			}
			switch {
			case !now.Before(due):
				q.end(s, j, paths.Stall(fmt.Sprintf("engine %s has checksummed nothing of its cache for %v: its GPU may hang, or its process may be stopped", s.engine, q.Patience)))
			case next.IsZero() || due.Before(next):
				next = due
			}
		}
	}
	return next
}
