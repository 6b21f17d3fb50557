package transfer

import (
	"fmt"
	"math"
	"reflect"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// fixture holds the two or three engines of an explored room, and numbers their states
// and events. A step depends only on the state and the event, so it is computed once and
// reused for all snapshots.
type fixture struct {
	pairing *messages.Pairing
	limits  Limits
	room    messages.RoomID
	length  uint64
	chunks  []uint64  // the end token of each chunk
	engines []*engine // prefill, then decode
	pairs   [][2]int  // the sender and receiver of each wire
	grantee map[rdma.GrantID]int
	covers  []uint64 // bytes of the grant, by wire

	events   []any
	eventIDs map[[16]byte]eventID
	notices  map[notice]eventID
	states   []modelState
	stateIDs map[[16]byte]stateID
	steps    map[uint64]*stepped
	pieces   [][]piece // by wire
	queues   table[queue]
	wires    table[wire]
	others   []modelState // sampled alternative paths to known states, for TestEqualStatesHaveEqualFutures
}

type (
	eventID uint16
	stateID uint32
)

// modelState is a state of an engineModel, with the step that first reached it.
type modelState struct {
	from   stateID
	by     eventID
	member int8
	same   stateID // in fixture.others: the equal known state
	sum    modelSummary
}

// stepped is the result of one event in one state.
type stepped struct {
	to     stateID
	acts   []act
	broken string
}

// piece is the data of one write.
type piece struct {
	key   [16]byte
	bytes uint64
}

// table assigns a number to each distinct value.
type table[T comparable] struct {
	ids  map[T]uint16
	list []T
}

func (t *table[T]) id(v T) uint16 {
	if id, ok := t.ids[v]; ok {
		return id
	}
	if t.ids == nil {
		t.ids = map[T]uint16{}
	}
	if len(t.list) > math.MaxUint16 {
		panic("a table is full")
	}
	id := uint16(len(t.list))
	t.ids[v] = id
	t.list = append(t.list, v)
	return id
}

// exploredLimits uses whole seconds and mostly equal durations, to keep the number of
// clock states small. Dependent timeouts keep their default order.
var exploredLimits = Limits{
	ResendFirst: time.Second, ResendMost: time.Second, Word: 2 * time.Second, Linger: 4 * time.Second,
	Progress: 3 * time.Second, Standstill: 6 * time.Second, Local: 2 * time.Second, Drain: 2 * time.Second, Refence: 2 * time.Second,
	Stall: 6 * time.Second, Wait: 4 * time.Second, Decide: 2 * time.Second,
	Grace: 7 * time.Second, Vote: 8 * time.Second, EarlyKeep: 8 * time.Second,
}

func newFixture(t testing.TB, tr setup) *fixture {
	s := tr.setting
	s.limits = exploredLimits
	w := newHarness(t, s)
	c := &fixture{
		pairing: w.pairing, limits: w.limits, room: w.room, length: s.length, chunks: tr.chunks, engines: w.engines,
		grantee: map[rdma.GrantID]int{}, eventIDs: map[[16]byte]eventID{}, notices: map[notice]eventID{},
		stateIDs: map[[16]byte]stateID{}, steps: map[uint64]*stepped{},
	}
	for _, e := range c.engines {
		e.prefix = s.prefix[e.name]
	}
	for p := range c.engines {
		for d := range c.engines {
			if c.engines[p].prefill && !c.engines[d].prefill {
				c.pairs = append(c.pairs, [2]int{p, d})
			}
		}
	}
	c.pieces, c.covers = make([][]piece, len(c.pairs)), make([]uint64, len(c.pairs))
	c.event(nil) // ID 0 means no event
	c.queues.id(queue{})
	for member := range c.engines { // state n is the initial state of engine n
		c.state(c.fresh(member), modelState{member: int8(member)})
	}
	return c
}

func (c *fixture) fresh(member int) *engineModel {
	return &engineModel{fixture: c, engine: c.engines[member], now: time.Unix(1000, 0), early: NewEarlyVotes(c.limits)}
}

// event returns the ID of an event. Equivalent events share an ID.
func (c *fixture) event(ev any) eventID {
	k := canon{}
	if ev != nil {
		k.out = append(k.out, reflect.TypeOf(ev).String()...)
		k.write(reflect.TypeFor[any](), reflect.ValueOf(&ev).UnsafePointer())
	}
	key := k.sum()
	id, ok := c.eventIDs[key]
	if !ok {
		id = eventID(len(c.events))
		c.eventIDs[key] = id
		c.events = append(c.events, ev)
	}
	return id
}

func (c *fixture) state(s *engineModel, how modelState) stateID {
	s.sum.open, s.sum.done, s.sum.state = s.machine != nil, s.machine == nil && s.record != nil, "none"
	if s.sum.due = 0; s.machine != nil {
		s.sum.state, s.sum.due = s.machine.State(), s.machine.Deadline().Sub(s.now)
	}
	key := s.key()
	id, ok := c.stateIDs[key]
	if !ok {
		id = stateID(len(c.states))
		c.stateIDs[key] = id
		how.sum = s.sum
		c.states = append(c.states, how)
	} else if len(c.others) < cap(c.others) && int(id) >= len(c.engines) {
		how.same = id
		c.others = append(c.others, how)
	}
	return id
}

// replay rebuilds an engine in the given state.
func (c *fixture) replay(id stateID) *engineModel {
	var events []eventID
	for int(id) >= len(c.engines) {
		events = append(events, c.states[id].by)
		id = c.states[id].from
	}
	s := c.fresh(int(id))
	for i := len(events) - 1; i >= 0; i-- {
		s.take(c.events[events[i]])
	}
	return s
}

// step returns the result of an event in a state.
func (c *fixture) step(from stateID, ev eventID) *stepped {
	key := uint64(from)<<16 | uint64(ev)
	if r := c.steps[key]; r != nil {
		return r
	}
	r := &stepped{}
	c.steps[key] = r
	c.try(c.replay(from), from, ev, r)
	return r
}

// try gives an event to an engine and records the result in r.
func (c *fixture) try(s *engineModel, from stateID, ev eventID, r *stepped) {
	defer func() {
		switch e := recover().(type) {
		case nil:
		case brokenRule:
			r.broken = e.text
		default:
			r.broken = fmt.Sprintf("%s: panic: %v", s.engine.name, e)
		}
	}()
	effects := s.take(c.events[ev])
	r.to = c.state(s, modelState{from: from, by: ev, member: c.states[from].member})
	for _, effect := range effects {
		r.acts = append(r.acts, c.act(int(c.states[from].member), effect))
	}
}

func (c *fixture) modelOf(e messages.Engine) int {
	for i, x := range c.engines {
		if x.id == e {
			return i
		}
	}
	panic(fmt.Sprintf("no engine %s", e))
}

func (c *fixture) wireOf(a, b int) int {
	for i, p := range c.pairs {
		if p == [2]int{a, b} || p == [2]int{b, a} {
			return i
		}
	}
	panic("no wire between two engines of the same side")
}
