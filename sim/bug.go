package sim

import (
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
)

// bugs lists the values of Options.Bug. testdata/mutations.md describes them.
var bugs = []string{
	"arrival-before-bytes",
	"attempt-ignored",
	"before-computed",
	"dedupe-by-address",
	"drained-is-quiet",
	"drop-not-recorded",
	"drops-forgotten",
	"fence-closes-silently",
	"fence-does-nothing",
	"fence-early",
	"free-ignored",
	"free-on-abort",
	"gossip-is-fence",
	"gone-not-fenced",
	"grant-ids-reused",
	"grant-of-other-room",
	"no-tombstone",
	"open-grants-dropped",
	"pair-kept",
	"quiet-before-orders",
	"records-forgotten",
	"release-by-deadline",
	"revoke-does-nothing",
	"revoke-lies",
	"sessions-by-name",
	"slot-without-fence",
	"suspects-kept",
	"target-incarnation",
	"unknown-failure-forgotten",
	"unpin-early",
	"votes-dropped",
	"waiters-forgotten",
	"window-leak",
}

// Bugs returns the names of the bugs that Options.Bug can inject.
func Bugs() []string { return slices.Clone(bugs) }

// bug reports whether the run injects the named bug.
func (sim *simulation) bug(name string) bool { return sim.options.Bug == name }

// stepWithBug steps the engine's machine. It imitates the bugs of an engine by tampering with the
// machine's events, effects and records.
func (e *attachment) stepWithBug(ev engine.Event) []engine.Effect {
	sim := e.sim
	if sim.options.Bug == "" {
		return e.machine.Step(e.p.time(), ev)
	}
	m, forget := messageIn(ev), sim.bug("records-forgotten")
	switch x := ev.(type) {
	case *pairing.PairDown:
		if sim.bug("pair-kept") {
			return nil
		}
	case *engine.FreePages:
		if sim.bug("waiters-forgotten") {
			e.machine.Step(e.p.time(), ev)
			return nil
		}
	case *engine.RoomEffects:
		if outcomeIn(x).GetCause() != nil {
			forget = forget || sim.bug("no-tombstone")
			e.releaseEarlyIfBug(x.Room)
		}
	case *engine.FromPeer:
		from, next := m.GetFrom().Engine(), messages.RoomID{Room: m.ID().Room, Attempt: m.ID().Attempt + 1}
		switch {
		case sim.bug("attempt-ignored") && e.rooms[next] != nil:
			x.Body = messages.NewRoom(next, from, m.GetTo().Engine(), m.Unwrap())
		case sim.bug("target-incarnation"):
			x.Body = messages.NewRoom(m.ID(), from, e.id, m.Unwrap())
		case sim.bug("votes-dropped") && m.GetLanded() != nil && e.rooms[m.ID()] == nil:
			return []engine.Effect{&engine.ToPeer{Node: x.Node, Body: messages.NewRoom(m.ID(), e.id, from, &messages.LandedAck{})}}
		}
	}
	effects := e.machine.Step(e.p.time(), ev)
	for _, effect := range effects {
		_, drops := effect.(*engine.Drop)
		forget = forget || drops && sim.bug("drop-not-recorded")
	}
	if forget || sim.bug("unknown-failure-forgotten") && m.GetOutcome() != nil {
		e.machine.Records = engine.NewRecords(256, time.Minute)
	}
	return effects
}

// releaseEarlyIfBug releases the pages of a failed room without waiting for its writes or grants.
func (e *attachment) releaseEarlyIfBug(id messages.RoomID) {
	release := func() { e.step(&engine.RoomEffects{Room: id, Effects: []transfer.Effect{transfer.ReleasePages{}}}) }
	switch sim := e.sim; {
	case sim.bug("unpin-early") && e.server.prefill(), sim.bug("free-on-abort") && !e.server.prefill():
		release()
	case sim.bug("release-by-deadline"):
		e.p.after(300*time.Millisecond, release)
	}
}

// forgetDropsIfBug makes all pending drops expire. A drop notifies prefill that decode has given up a
// request.
func (p *process) forgetDropsIfBug() {
	if p.sim.bug("drops-forgotten") {
		p.drops.Step(p.time().Add(time.Hour), engine.Tick{})
	}
}
