package transfer

import (
	"crypto/sha256"
	"fmt"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// engineModel is one engine of an explored room: its machine, its clock, and the replies
// that it gives without a machine. It is deterministic, so replaying its events copies
// it.
type engineModel struct {
	fixture *fixture
	engine  *engine // identity and pages
	now     time.Time
	machine Machine
	record  *messages.Outcome
	early   *EarlyVotes
	lost    []messages.Engine // peers reported as lost
	grants  int               // number of grant IDs issued
	sum     modelSummary

	out []Effect // external effects of the current event
}

// modelSummary is the part of an engineModel that the search inspects.
type modelSummary struct {
	open     bool          // there is a machine
	due      time.Duration // time until the next deadline
	done     bool          // the machine has closed, and the engine answers from its record
	state    string
	ended    ending
	unpinned bool
	released bool
	dead     bool
}

// ending is the outcome that a caller received.
type ending uint8

const (
	endedNot ending = iota
	endedComplete
	endedFailed
	endedUnknown
	endedExcused
)

// Events for the caller's actions and for time. All other events are the machines' own.
type (
	callOpen    struct{}
	callChunk   struct{ From, To uint64 }
	callReceive struct{}
	callDie     struct{} // an injected crash
	tickNext    struct{} // to the next deadline
	tickBy      struct{ Time time.Duration }
	tickLong    struct{} // the process was stopped until every deadline had passed
)

const exploredLong = time.Hour

// brokenRule describes a violation by a machine.
type brokenRule struct{ text string }

func (s *engineModel) broken(format string, args ...any) {
	panic(brokenRule{s.engine.name + ": " + fmt.Sprintf(format, args...)})
}

// take gives an event to the engine and returns its external effects.
func (s *engineModel) take(ev any) []Effect {
	s.out = nil
	switch ev := ev.(type) {
	case callOpen:
		if s.machine != nil {
			s.step(Open{})
		} else if s.record == nil {
			s.beginSender(true)
		}
	case callChunk:
		s.step(Chunk{From: ev.From, To: ev.To, Last: ev.To == s.fixture.length, Source: s.engine.sourcePages()})
	case callReceive:
		if s.record == nil {
			s.beginReceiver()
		}
	case callDie:
		s.machine, s.record, s.lost, s.early = nil, nil, nil, NewEarlyVotes(s.fixture.limits)
		s.sum = modelSummary{dead: true, ended: s.sum.ended}
	case tickNext:
		s.now = s.machine.Deadline()
		s.step(Tick{})
	case tickBy:
		if s.now = s.now.Add(ev.Time); !s.now.Before(s.machine.Deadline()) {
			s.step(Tick{})
		}
	case tickLong:
		s.now = s.now.Add(exploredLong)
		s.step(Tick{})
	case Received:
		s.receive(ev)
	case PeerLost:
		s.lost = append(s.lost, ev.Engine)
		s.step(ev)
	default:
		s.step(ev.(Event))
	}
	return s.out
}

func (s *engineModel) beginSender(announced bool) {
	m, effects := NewSender(s.now, SenderConfig{Self: s.engine.id, Room: s.fixture.room, Limits: s.fixture.limits, Announced: announced})
	s.begin(m, effects)
}

func (s *engineModel) beginReceiver() {
	m, effects, err := NewReceiver(s.now, ReceiverConfig{
		Self: s.engine.id, Room: s.fixture.room, Limits: s.fixture.limits, Prefill: "p",
		Prefix: s.engine.prefix, Length: s.fixture.length, At: s.engine.targetPages(), NewGrantID: s.newGrantID,
	})
	if err != nil {
		panic(err)
	}
	s.begin(m, effects)
	for _, v := range s.early.Take(s.now, s.fixture.room) {
		s.step(v)
	}
}

func (s *engineModel) begin(m Machine, effects []Effect) {
	s.machine = m
	s.carry(effects)
	s.step(Paired{Pairing: s.fixture.pairing})
	for _, e := range s.lost {
		s.step(PeerLost{Engine: e})
	}
}

func (s *engineModel) newGrantID() rdma.GrantID {
	s.grants++
	return rdma.GrantID{byte(s.engine.id.Rank.TP + 1), byte(s.grants)}
}

func (s *engineModel) step(ev Event) {
	if s.machine == nil {
		return
	}
	valid := func() error { return nil }
	switch m := s.machine.(type) {
	case *Sender:
		valid = m.valid
	case *Receiver:
		valid = m.valid
	}
	effects := s.machine.Step(s.now, ev)
	if err := valid(); err != nil {
		s.broken("%v", err)
	}
	s.carry(effects)
}

// carry carries out the engine's internal effects and collects the others.
func (s *engineModel) carry(effects []Effect) {
	for _, effect := range effects {
		switch f := effect.(type) {
		case Record:
			if s.record == nil {
				s.record = f.Outcome
			}
		case Closed:
			s.machine = nil
			s.closed()
		case Finish:
			if s.sum.ended != endedNot {
				s.broken("finished twice")
			}
			s.sum.ended = endingOf(f)
			s.out = append(s.out, effect)
		case UnpinSources:
			if s.sum.unpinned {
				s.broken("unpinned its sources twice")
			}
			s.sum.unpinned = true
			s.out = append(s.out, effect)
		case ReleasePages:
			if s.sum.released {
				s.broken("released its pages twice")
			}
			s.sum.released = true
			s.out = append(s.out, effect)
		case Announced, Tombstone, Quarantine:
		default:
			s.out = append(s.out, effect)
		}
	}
}

func endingOf(f Finish) ending {
	switch {
	case f.Excused:
		return endedExcused
	case f.Outcome.GetComplete():
		return endedComplete
	case isUnknown(f.Outcome):
		return endedUnknown
	}
	return endedFailed
}

// closed checks that a closed machine has released everything.
func (s *engineModel) closed() {
	switch {
	case s.record == nil:
		s.broken("closed, and its engine has no record of it")
	case s.sum.ended == endedNot:
		s.broken("closed, and its caller has no outcome")
	case s.engine.prefill && !s.sum.unpinned:
		s.broken("closed with its sources pinned")
	case !s.engine.prefill && !s.sum.released:
		s.broken("closed with its pages held")
	}
}

// receive handles a room message as an engine does.
func (s *engineModel) receive(ev Received) {
	if s.machine != nil {
		s.step(ev)
		return
	}
	var reply any
	switch {
	case s.record == nil && s.engine.prefill && Opens(ev.Body):
		s.beginSender(false)
		s.step(ev)
		return
	case s.record == nil && !s.engine.prefill:
		if o, ok := ev.Body.(*messages.Outcome); ok && !o.GetComplete() {
			s.record = o // for the caller that comes later
		}
		if !s.early.Keep(s.now, s.fixture.room, ev.From, ev.Body) {
			reply = AnswerFor(s.fixture.room, nil, ev.Body)
		}
	default:
		reply = AnswerFor(s.fixture.room, s.record, ev.Body)
	}
	if reply != nil {
		s.out = append(s.out, Send{To: ev.From, Body: reply})
	}
}

// key returns a hash that is equal for engines that will behave identically.
func (s *engineModel) key() (key [16]byte) {
	c := canon{now: s.now, out: []byte(s.engine.name)}
	switch m := s.machine.(type) {
	case *Sender:
		c.value(m)
	case *Receiver:
		c.value(m)
	}
	if s.record != nil {
		c.number(1)
		c.value(&s.record.Complete)
		c.value(&s.record.Cause)
	}
	if !s.sum.done { // a finished engine no longer reads these fields
		c.value(s.early)
		c.value(&s.lost)
	}
	c.value(&s.sum)
	sum := sha256.Sum256(c.out)
	copy(key[:], sum[:])
	return key
}
