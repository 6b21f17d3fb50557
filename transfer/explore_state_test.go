package transfer

import (
	"fmt"
	"slices"

	"kvferry/transport/rdma"
)

// snapshot is the global state at one moment: engines, pending messages, connections and
// the remaining fault budget.
type snapshot struct {
	models [3]stateID
	queues [9]uint16 // indexed by from*3+to; an engine's queue to itself holds local events
	wires  [2]uint16
	left   faults
}

type queue [12]eventID

// stage applies moves to the snapshots of a fixture, for one kind of provider.
type stage struct {
	*fixture
	closes      bool // a revoke closes its grant, as with tcp; otherwise only a fence or Quiet does
	prompt      bool // local events are handled before all others
	recoverable bool // the room must survive all injected faults
	broken      string
}

func (x *stage) fail(format string, args ...any) {
	if x.broken == "" {
		x.broken = fmt.Sprintf(format, args...)
	}
}

func (x *stage) sum(s *snapshot, who int) *modelSummary { return &x.states[s.models[who]].sum }

// say appends an event to a queue. It drops events for dead engines, and local events for
// a room that has ended.
func (x *stage) say(s *snapshot, from, to int, ev eventID) {
	if sum := x.sum(s, to); sum.dead || sum.done && from == to {
		return
	}
	q := x.queues.list[s.queues[from*3+to]]
	i := slices.Index(q[:], 0)
	if i < 0 {
		x.fail("more than %d messages from %s to %s are under way", len(q), x.engines[from].name, x.engines[to].name)
		return
	}
	q[i] = ev
	s.queues[from*3+to] = x.queues.id(q)
}

// next takes the first event of a queue.
func (x *stage) next(s *snapshot, at int) eventID {
	q := x.queues.list[s.queues[at]]
	ev := q[0]
	copy(q[:], q[1:])
	q[len(q)-1] = 0
	s.queues[at] = x.queues.id(q)
	return ev
}

func (x *stage) notify(s *snapshot, who int, n notice) { x.say(s, who, who, x.noticeEvent(n)) }

// give steps an engine with an event and carries out the effects.
func (x *stage) give(s *snapshot, who int, ev eventID) {
	before := x.sum(s, who)
	r := x.step(s.models[who], ev)
	if r.broken != "" {
		x.fail("%s", r.broken)
		return
	}
	s.models[who] = r.to
	for _, a := range r.acts {
		x.do(s, who, a, before)
	}
	if x.sum(s, who).done {
		s.queues[who*3+who] = 0
	}
}

// do carries out an act, as the engine's node does.
func (x *stage) do(s *snapshot, who int, a act, before *modelSummary) {
	switch a.kind {
	case actSend:
		x.say(s, who, int(a.to), a.event)
	case actPost:
		x.post(s, who, a, before)
	case actQuiesce:
		x.quiesce(s, who)
	case actInstall:
		w := x.wires.list[s.wires[a.to]]
		w.grant = grantInForce
		s.wires[a.to] = x.wires.id(w)
		x.notify(s, who, notice{kind: noticeInstalled, wire: a.to})
	case actRevoke:
		w := x.wires.list[s.wires[a.to]]
		if w.grant != grantInForce {
			x.fail("%s revoked a grant that is not in force", x.engines[who].name)
		}
		w.grant = grantLeftOpen
		if x.closes {
			w.grant = grantShut
			w.clearGhosts()
		}
		s.wires[a.to] = x.wires.id(w)
		x.notify(s, who, notice{kind: noticeRevoked, wire: a.to, flag: x.closes})
	case actFence:
		if w := &x.wires.list[s.wires[a.to]]; a.generation == 0 || a.generation >= w.generation {
			x.fence(s, int(a.to), who)
		} // otherwise the fence has already been reported
	case actReadMeta:
		x.notify(s, who, notice{kind: noticeMeta, flag: x.whole(s, who)})
	case actFinish:
		x.checkFinish(s, who)
	case actUnpin:
		x.checkUnpin(s, who)
	case actRelease:
		x.checkRelease(s, who)
	}
}

func (x *stage) post(s *snapshot, who int, a act, before *modelSummary) {
	w := x.wires.list[s.wires[a.to]]
	switch {
	case before.unpinned:
		x.fail("%s posted after it had unpinned its sources", x.engines[who].name)
	case w.grant == grantNone:
		x.fail("%s posted before its grant was in force", x.engines[who].name)
	case slices.ContainsFunc(w.ghosts[:], func(f flown) bool { return f.write != 0 && f.piece == a.flown.piece }):
		x.fail("%s posted again what may land yet", x.engines[who].name)
	}
	if w.state != wireUp {
		x.notify(s, who, notice{kind: noticeNotTaken, wire: a.to, write: a.flown.write})
		return
	}
	push(&w.flying, a.flown)
	s.wires[a.to] = x.wires.id(w)
}

// quiesce stops an engine's writes. If the provider closes grants on revoke, they count
// as not sent. Otherwise they may still land.
func (x *stage) quiesce(s *snapshot, who int) {
	var unknown []rdma.Generation
	for i, p := range x.pairs {
		if p[0] != who {
			continue
		}
		w := x.wires.list[s.wires[i]]
		if x.closes {
			x.complete(s, i, &w, rdma.NotPosted)
		} else {
			x.lose(s, i, &w)
		}
		s.wires[i] = x.wires.id(w)
		if w.unsure {
			unknown = append(unknown, x.generation(uint8(i), w.generation))
		}
	}
	x.say(s, who, who, x.event(Quiesced{Unknown: unknown}))
}

// complete reports the result o to the sender for the writes in flight on a wire.
func (x *stage) complete(s *snapshot, wire int, w *wire, o rdma.Outcome) {
	for w.flying[0].write != 0 {
		f := pull(&w.flying)
		w.unsure = w.unsure || o == rdma.Unknown
		x.notify(s, x.pairs[wire][0], notice{kind: noticeWritten, wire: uint8(wire), write: f.write, generation: w.generation, outcome: o})
	}
}

// lose gives the writes in flight an unknown result. They may still land.
func (x *stage) lose(s *snapshot, wire int, w *wire) {
	if w.letsIn() {
		for _, f := range w.flying {
			if f.write != 0 {
				push(&w.ghosts, f)
			}
		}
	}
	x.complete(s, wire, w, rdma.Unknown)
}

// fence ends a generation on both sides, and starts the next if both are alive.
func (x *stage) fence(s *snapshot, wire, asks int) {
	w := x.wires.list[s.wires[wire]]
	from, to := x.pairs[wire][0], x.pairs[wire][1]
	if w.state == wireOver {
		x.notify(s, asks, notice{kind: noticeFenced, wire: uint8(wire), generation: w.generation, flag: asks == from})
		return
	}
	x.complete(s, wire, &w, rdma.Unknown)
	w.clearGhosts()
	if w.grant == grantLeftOpen {
		w.grant = grantShut
	}
	w.state = wireOver
	x.notify(s, from, notice{kind: noticeFenced, wire: uint8(wire), generation: w.generation, flag: true})
	x.notify(s, to, notice{kind: noticeFenced, wire: uint8(wire), generation: w.generation})
	if !x.sum(s, from).dead && !x.sum(s, to).dead {
		w.state, w.unsure = wireUp, false
		w.generation++
		x.notify(s, from, notice{kind: noticeRenewed, wire: uint8(wire), generation: w.generation, flag: true})
		x.notify(s, to, notice{kind: noticeRenewed, wire: uint8(wire), generation: w.generation})
	}
	s.wires[wire] = x.wires.id(w)
}

// first returns the initial snapshot. The callers' actions are queued as local events.
func (x *stage) first(left faults) snapshot {
	s := snapshot{left: left}
	for i := range x.pairs {
		s.wires[i] = x.wires.id(wire{generation: 1})
	}
	for who, e := range x.engines {
		s.models[who] = stateID(who)
		if !e.prefill {
			x.say(&s, who, who, x.event(callReceive{}))
			continue
		}
		x.say(&s, who, who, x.event(callOpen{}))
		for i, to := range x.chunks {
			x.say(&s, who, who, x.event(callChunk{append([]uint64{0}, x.chunks...)[i], to}))
		}
	}
	return s
}
