package transport

import (
	"maps"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

const (
	// endingDrain is how long a stopped engine's grants may stay open before their writers are fenced.
	// Most writers finish by themselves within that time. endingRefence is the interval between further
	// fences. Both match the defaults of transfer.Limits.Drain and Refence.
	endingDrain   = 2 * time.Second
	endingRefence = 5 * time.Second
)

// ending tracks the cleanup after an engine's actor has exited.
type ending struct {
	owner  string // ID of the engine's actor
	done   func(open int)
	quiet  func() // may be nil
	tags   int    // tags that are not quiesced yet
	grants int    // grants whose revoke is not answered yet
	memory *registration
	open   int  // grants that are still open after their revoke
	frees  bool // providers are deregistering the memory

	fenceAt time.Time // when to fence the writers of open grants; zero until all revokes are answered
}

// onEndOwner quiesces and revokes what a dead or stopped engine had in flight,
// then deregisters its memory.
func (a *Actor) onEndOwner(c actor.Context, m *actors.EndOwner) {
	// Remove the registration from a.memory now: another engine may reuse the actor's ID before the last
	// grant is closed.
	e := &ending{owner: m.Owner.Id, done: m.Done, quiet: m.Quiet, memory: a.memory[m.Owner.Id]}
	delete(a.memory, e.owner)
	if e.memory != nil {
		a.detachRing(c, e.memory)
		e.memory.ending = e
	}
	a.endings[e] = true
	for _, id := range slices.Sorted(maps.Keys(a.tags)) {
		t := a.tags[id]
		if t.of == e.owner && t.ending == nil {
			e.tags++
			t.ending = e
			a.onQuiesceRoom(c, &actors.QuiesceRoom{Owner: m.Owner, Room: t.room, Tag: id})
		}
	}
	for _, id := range slices.SortedFunc(maps.Keys(a.grants), rdma.GrantID.Compare) {
		g := a.grants[id]
		if g.owner.Id == e.owner && g.ending == nil {
			e.grants++
			g.ending = e
			a.onRevokeGrant(c, &actors.RevokeGrant{Owner: m.Owner, Room: g.room, Grant: id})
		}
	}
	a.endIfDone(e)
}

// endIfDone deregisters the memory once nothing is in flight. If grants stay open, it reports their number
// and keeps the memory registered.
func (a *Actor) endIfDone(e *ending) {
	if e.tags > 0 || e.grants > 0 || e.frees || e.memory != nil && (e.memory.busy || e.memory.summing > 0) {
		return
	}
	if e.open == 0 {
		e.frees = true
		if e.memory == nil {
			a.onDeregistered(&deregistered{e})
			return
		}
		a.inBackground(func() any {
			a.deregister(e.memory.regions)
			a.freeScratch(e.memory)
			return &deregistered{e}
		})
		return
	}
	if e.fenceAt.IsZero() {
		e.fenceAt = a.env.Clock.Now().Add(endingDrain)
		a.timer.At(e.fenceAt)
	}
	e.reportDone()
}

// onDeregistered reports that nothing can touch the engine's memory any more.
func (a *Actor) onDeregistered(m *deregistered) {
	delete(a.endings, m.ending)
	m.ending.reportDone()
	if m.ending.quiet != nil {
		m.ending.quiet()
	}
}

// reportDone calls done with the number of open grants, once.
func (e *ending) reportDone() {
	if done := e.done; done != nil {
		e.done = nil
		done(e.open)
	}
}

// onTick fences the nodes that may still write the memory of stopped engines. The rooms of those engines
// have exited, so they cannot ask for a fence themselves.
func (a *Actor) onTick(c actor.Context) {
	now := a.env.Clock.Now()
	var next time.Time
	fence := map[string]bool{}
	for e := range a.endings { // iteration order does not matter
		if e.fenceAt.IsZero() {
			continue
		}
		if !now.Before(e.fenceAt) {
			e.fenceAt = now.Add(endingRefence)
			for _, g := range a.grants {
				if g.ending == e {
					fence[g.writer.String()] = true
				}
			}
		}
		if next.IsZero() || e.fenceAt.Before(next) {
			next = e.fenceAt
		}
	}
	for _, peer := range slices.Sorted(maps.Keys(fence)) {
		if s := a.sessions[peer]; s != nil {
			c.Send(s.reply, &actors.FenceLink{Node: s.node, Reason: "an engine is gone, and a revoke left its grants open", Kind: pairing.FenceCleanup})
		}
	}
	a.timer.At(next)
}
