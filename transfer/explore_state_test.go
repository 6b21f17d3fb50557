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

// explorer applies moves to the snapshots of a fixture, for one kind of provider.
type explorer struct {
	*fixture
	closes      bool // a revoke closes its grant, as with tcp; otherwise only a fence or Quiet does
	prompt      bool // local events are handled before all others
	recoverable bool // the room must survive all injected faults
	broken      string
}

func (x *explorer) fail(format string, args ...any) {
	if x.broken == "" {
		x.broken = fmt.Sprintf(format, args...)
	}
}

func (x *explorer) sum(s *snapshot, member int) *modelSummary { return &x.states[s.models[member]].sum }

// enqueue appends an event to a queue. It drops events for dead engines, and local events for
// a room that has ended.
func (x *explorer) enqueue(s *snapshot, from, to int, ev eventID) {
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
func (x *explorer) next(s *snapshot, at int) eventID {
	q := x.queues.list[s.queues[at]]
	ev := q[0]
	copy(q[:], q[1:])
	q[len(q)-1] = 0
	s.queues[at] = x.queues.id(q)
	return ev
}

func (x *explorer) notify(s *snapshot, member int, n notice) {
	x.enqueue(s, member, member, x.noticeEvent(n))
}

// give steps an engine with an event and carries out the effects.
func (x *explorer) give(s *snapshot, member int, ev eventID) {
	before := x.sum(s, member)
	r := x.step(s.models[member], ev)
	if r.broken != "" {
		x.fail("%s", r.broken)
		return
	}
	s.models[member] = r.to
	for _, a := range r.acts {
		x.do(s, member, a, before)
	}
	if x.sum(s, member).done {
		s.queues[member*3+member] = 0
	}
}

// do carries out an act, as the engine's node does.
func (x *explorer) do(s *snapshot, member int, a act, before *modelSummary) {
	switch a.kind {
	case actSend:
		x.enqueue(s, member, int(a.to), a.event)
	case actPost:
		x.post(s, member, a, before)
	case actQuiesce:
		x.quiesce(s, member)
	case actInstall:
		w := x.wires.list[s.wires[a.to]]
		w.grant = grantInForce
		s.wires[a.to] = x.wires.id(w)
		x.notify(s, member, notice{kind: noticeInstalled, wire: a.to})
	case actRevoke:
		w := x.wires.list[s.wires[a.to]]
		if w.grant != grantInForce {
			x.fail("%s revoked a grant that is not in force", x.engines[member].name)
		}
		w.grant = grantLeftOpen
		if x.closes {
			w.grant = grantShut
			w.clearGhosts()
		}
		s.wires[a.to] = x.wires.id(w)
		x.notify(s, member, notice{kind: noticeRevoked, wire: a.to, flag: x.closes})
	case actFence:
		if w := &x.wires.list[s.wires[a.to]]; a.generation == 0 || a.generation >= w.generation {
			x.fence(s, int(a.to), member)
		} // otherwise the fence has already been reported
	case actReadMeta:
		x.notify(s, member, notice{kind: noticeMeta, flag: x.whole(s, member)})
	case actFinish:
		x.checkFinish(s, member)
	case actUnpin:
		x.checkUnpin(s, member)
	case actRelease:
		x.checkRelease(s, member)
	}
}

func (x *explorer) post(s *snapshot, member int, a act, before *modelSummary) {
	w := x.wires.list[s.wires[a.to]]
	switch {
	case before.unpinned:
		x.fail("%s posted after it had unpinned its sources", x.engines[member].name)
	case w.grant == grantNone:
		x.fail("%s posted before its grant was in force", x.engines[member].name)
	case slices.ContainsFunc(w.ghosts[:], func(f flown) bool { return f.write != 0 && f.piece == a.flown.piece }):
		x.fail("%s reposted a write that may still land", x.engines[member].name)
	}
	if w.state != wireUp {
		x.notify(s, member, notice{kind: noticeNotTaken, wire: a.to, write: a.flown.write})
		return
	}
	push(&w.flying, a.flown)
	s.wires[a.to] = x.wires.id(w)
}

// quiesce stops an engine's writes. If the provider closes grants on revoke, the writes
// count as not sent. Otherwise they may still land.
func (x *explorer) quiesce(s *snapshot, member int) {
	var unknown []rdma.Generation
	for i, p := range x.pairs {
		if p[0] != member {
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
	x.enqueue(s, member, member, x.event(Quiesced{Unknown: unknown}))
}

// complete reports the result o to the sender for the writes in flight on a wire.
func (x *explorer) complete(s *snapshot, wire int, w *wire, o rdma.Outcome) {
	for w.flying[0].write != 0 {
		f := pull(&w.flying)
		w.unsure = w.unsure || o == rdma.Unknown
		x.notify(s, x.pairs[wire][0], notice{kind: noticeWritten, wire: uint8(wire), write: f.write, generation: w.generation, outcome: o})
	}
}

// lose gives the writes in flight an unknown result. They may still land.
func (x *explorer) lose(s *snapshot, wire int, w *wire) {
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
func (x *explorer) fence(s *snapshot, wire, asks int) {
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
func (x *explorer) first(left faults) snapshot {
	s := snapshot{left: left}
	for i := range x.pairs {
		s.wires[i] = x.wires.id(wire{generation: 1})
	}
	for member, e := range x.engines {
		s.models[member] = stateID(member)
		if !e.prefill {
			x.enqueue(&s, member, member, x.event(callReceive{}))
			continue
		}
		x.enqueue(&s, member, member, x.event(callOpen{}))
		for i, to := range x.chunks {
			x.enqueue(&s, member, member, x.event(callChunk{append([]uint64{0}, x.chunks...)[i], to}))
		}
	}
	return s
}
