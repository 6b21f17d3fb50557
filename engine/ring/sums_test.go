package ring

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/engine/packing"
	"kvferry/engine/sums"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// summing drives the sums of one engine.
type summing struct {
	*Machine
	now    time.Time
	open   []sums.Order
	rooms  []uint64 // of all orders, in turn
	summed []Summed
}

var summingEngine = messages.Engine{Instance: "p"}

func newSumming() *summing { return &summing{Machine: New(Limits{}, nil), now: time.Unix(1, 0)} }

func (s *summing) step(ev Event) {
	for _, effect := range s.Step(s.now, ev) {
		if o, ok := effect.(SumOrder); ok {
			s.open, s.rooms = append(s.open, sums.Order(o)), append(s.rooms, o.Room.Room)
		} else {
			s.summed = append(s.summed, effect.(Summed))
		}
	}
}

func (s *summing) ask(room uint64, orders int) {
	grant := rdma.GrantID{byte(room)}
	tensor := kv.CoveredTensor{Component: "k", UnitStride: 2, Bytes: 1, Rows: 1, RowStride: 2, Heads: 2, HeadStride: 1}
	rows := kv.Covered{Units: []kv.CoveredUnit{{}}, Tensors: slices.Repeat([]kv.CoveredTensor{tensor}, orders*packing.PiecesMost)}
	s.step(Sum{Engine: summingEngine, Room: messages.RoomID{Room: room}, Tag: rdma.Tag(room), Grant: grant, Plan: sums.NewPlan(grant, []kv.Covered{rows})})
}

// answer answers the oldest order. change may alter the answer.
func (s *summing) answer(change func(*sums.Answer)) {
	a := s.open[0].Apply(func(uint64) []byte { return make([]byte, 1<<15) })
	if s.open = s.open[1:]; change != nil {
		change(&a)
	}
	s.step(Done{Engine: summingEngine, Sums: []sums.Answer{a}})
}

func (s *summing) wait(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(time.Second) {
		if due := s.Deadline(); !due.IsZero() && !s.now.Before(due) {
			s.step(Tick{})
		}
	}
}

func TestRoomsTakeTurnsAtFourOpenSums(t *testing.T) {
	s := newSumming()
	s.ask(1, 4)
	s.ask(1, 3)
	s.ask(2, 2)
	s.ask(3, 1)
	for len(s.open) > 0 {
		if len(s.open) > sums.OpenMost {
			t.Fatalf("got %d open orders", len(s.open))
		}
		s.answer(nil)
	}
	if got := fmt.Sprint(s.rooms); got != "[1 1 1 1 1 2 3 1 2 1]" || len(s.summed) != 4 || s.Open() != 0 {
		t.Errorf("got the orders %s, %d answers and %d things open", got, len(s.summed), s.Open())
	}
}

func TestNoSumIsOrderedAfterItsRoomHasEnded(t *testing.T) {
	for _, end := range []Event{Quiesce{Tag: 1}, Revoke{Grant: rdma.GrantID{1}}, Detach{Engine: summingEngine}} {
		s := newSumming()
		s.ask(1, 6)
		for s.step(end); len(s.open) > 0; {
			s.answer(nil)
		}
		if s.wait(2 * patience); len(s.rooms) != sums.OpenMost || len(s.summed) != 0 || s.Open() != 0 {
			t.Errorf("%T: got %d orders, the answers %v and %d things open", end, len(s.rooms), s.summed, s.Open())
		}
	}
}

func TestABadAnswerFailsOnlyItsOwnSum(t *testing.T) {
	for want, change := range map[string]func(*sums.Answer){
		"could not checksum its cache: out of bounds": func(a *sums.Answer) { a.Error = "out of bounds" },
		"bytes read of component k: got 0, want 2":    func(a *sums.Answer) { clear(a.Results) },
		"results: got 15 bytes, want 16384":           func(a *sums.Answer) { a.Results = a.Results[:15] },
	} {
		s := newSumming()
		s.ask(1, 2)
		s.ask(2, 1)
		for s.answer(change); len(s.open) > 0; {
			s.answer(nil)
		}
		if len(s.summed) != 2 || !strings.Contains(fmt.Sprint(s.summed[0].Err), want) || s.summed[1].Err != nil {
			t.Errorf("got %+v, want %q and then a sum", s.summed, want)
		}
	}
}

func TestASumWaitsAsLongAsItsEngineAnswersAnything(t *testing.T) {
	s := newSumming()
	s.ask(1, 1)
	for range 3 {
		s.wait(patience - time.Second)
		s.step(Done{Engine: summingEngine, Orders: []uint64{99}})
	}
	if s.wait(patience); len(s.summed) != 0 {
		t.Fatalf("got %+v before the engine was silent for %v", s.summed, patience)
	}
	s.wait(time.Second)
	if s.answer(nil); len(s.summed) != 1 || !errors.As(s.summed[0].Err, new(paths.Stall)) || !strings.Contains(s.summed[0].Err.Error(), summingEngine.String()) || s.Open() != 0 {
		t.Errorf("got %+v and %d things open, want one stall that names the engine", s.summed, s.Open())
	}
}

func TestRoomsThatBeganBeforeAPauseDoNotLengthenIt(t *testing.T) {
	m, to := New(Limits{}, nil), messages.Engine{Instance: "d"}
	m.Step(time.Unix(0, 0), Attach{Engine: summingEngine, Memory: paths.Read([]*messages.Region{{Bytes: 32, SlotBytes: 16}})})
	for _, c := range []struct {
		from      messages.Engine
		at, since int64 // seconds
		want      time.Duration
	}{{to, 90, 0, 0}, {summingEngine, 100, 1, retestFirst}, {summingEngine, 105, 1, 0}, {summingEngine, 120, 21, 0}, {summingEngine, 121, 1, 4 * retestFirst}} {
		m.Step(time.Unix(c.at, 0), Tick{})
		damaged := &messages.RingDamaged{From: c.from.Ref(), To: to.Ref(), SinceMs: uint64(1000 * c.since)}
		var got time.Duration
		for _, e := range m.Step(time.Unix(c.at, 0), Received{Message: &messages.Ring{Body: &messages.Ring_Damaged{Damaged: damaged}}}) {
			got = e.(Tested).Pause
		}
		if got != c.want {
			t.Errorf("%+v: got a pause of %v", c, got)
		}
	}
}
