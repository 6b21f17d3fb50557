package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// This file checks rooms, results and bytes. The package comment lists the rules.

// outcomes collects the outcomes of one room from all engines.
type outcomes struct {
	complete, failed string            // an engine with that outcome
	writers          []*attachment     // prefill engines that have acknowledged a grant, even with a refusal
	done             []messages.Engine // prefill engines that have sent Done
	shared           bool              // two requests use the room's number, so the outcomes may differ
	damaged          bool              // a bit was flipped
	fact             bool              // see noteFact
	writtenOn        []rdma.Generation // see noteWritten
	grantedAt        time.Duration     // when the first grant was acknowledged
}

func (sim *simulation) outcomesOf(id messages.RoomID) *outcomes {
	if sim.outcomes[id] == nil {
		sim.outcomes[id] = &outcomes{}
	}
	return sim.outcomes[id]
}

// noteGranted makes a sender a participant of its room when it acknowledges a grant. A retry's grant is for another request.
func (r *room) noteGranted(m *engine.ToPeer) {
	body := m.Body.(*messages.Room)
	isRetry := body.GetGrantAck().GetRefused().GetCode() == codes.UsedBefore
	if body.GetGrantAck() != nil && !isRetry {
		r.receivers = placeOf(body.GetTo().Engine()).replica()
		v := r.engine.sim.outcomesOf(r.id)
		v.writers, v.grantedAt = append(v.writers, r.engine), cmp.Or(v.grantedAt, r.engine.sim.now)
	}
}

// noteEnded marks a room as ended when it reports its outcome to the engine, or when the engine
// acknowledges a failure to the decider.
func (e *attachment) noteEnded(ev engine.Event, effects []engine.Effect) {
	if f, ok := ev.(*engine.RoomEffects); ok && outcomeIn(f) != nil {
		e.ended[f.Room] = true
	}
	if m := messageIn(ev); m.GetOutcome().GetCause() != nil && !e.server.prefill() && len(effects) > 0 {
		e.ended[m.ID()] = e.ended[m.ID()] || messageIn(effects[0]).GetOutcomeAck() != nil
	}
}

// messageIn returns the message in an event or effect, or nil.
func messageIn(x any) *messages.Room {
	switch x := x.(type) {
	case *engine.FromPeer:
		return x.Body.(*messages.Room)
	case *engine.ToPeer:
		return x.Body.(*messages.Room)
	}
	return nil
}

// outcomeIn returns the outcome that a room reports, or nil.
func outcomeIn(report *engine.RoomEffects) *messages.Outcome {
	for _, effect := range report.Effects {
		if f, ok := effect.(transfer.Finish); ok {
			return f.Outcome
		}
	}
	return nil
}

// checkEffects checks what a room reports to its engine.
func (r *room) checkEffects(effects []transfer.Effect) {
	e, sim := r.engine, r.engine.sim
	for _, effect := range effects {
		switch f := effect.(type) {
		case transfer.UnpinSources, transfer.ReleasePages:
			if r.released {
				sim.fail("released-twice", "room %s releases its pages twice at %s", r.id, e.server.name)
			}
			r.released = true
		case transfer.Finish:
			sim.note('f', r.id.Room, uint64(r.id.Attempt), uint64(e.p.host.index))
			e.checkOutcome(r.id, f.Outcome.GetCause())
			if f.Outcome.GetComplete() && slices.ContainsFunc(e.p.nic.sessions, func(s *session) bool { return s.hasUnreported(r) }) {
				sim.fail("not-arrived", "room %s completes at %s before all its arrivals are reported", r.id, e.server.name)
			}
		}
	}
}

// checkOutcome checks that all participants of a room agree. A nil cause means complete.
func (e *attachment) checkOutcome(id messages.RoomID, cause *messages.Cause) {
	v := e.sim.outcomesOf(id)
	e.checkCorrupt(id, cause)
	switch {
	case cause.GetKind() == messages.CauseKind_CAUSE_UNKNOWN_OUTCOME:
		if j := e.callers[id]; j != nil && j.request.connected && every(j.request.decode.jobs, (*job).reachedEngine) {
			e.sim.fail("unknown-outcome", "%s does not know how room %s ended, although no connection was lost", e.server.name, id)
		}
	case e.server.prefill() && !slices.Contains(v.writers, e):
	case cause == nil:
		v.complete = e.server.name
	default:
		v.failed = fmt.Sprintf("%s (%s)", e.server.name, cause.Text)
	}
	if v.complete != "" && v.failed != "" && !v.shared {
		e.sim.fail("two-outcomes", "room %s is complete at %s and failed at %s", id, v.complete, v.failed)
	}
}

// reachedEngine reports whether the job's engine knows of the request. A pooled engine ignores an abort without an open.
func (j *job) reachedEngine() bool { return j.called || j.aborted && j.sim.plan.naming }

// ownsPages reports whether a room may still touch its pages.
func (r *room) ownsPages() bool {
	e := r.engine
	switch j := e.callers[r.id]; {
	case r.released, j == nil, j.freed && e.sim.plan.naming:
		return false
	case e.detached:
		return slices.Contains(e.server.earlier, e)
	case j.freed:
		// Each job with pages uses one metadata row. If the engine has more rows in use than it has such
		// jobs, assume that this room still holds its pages.
		h := e.machine.Holding()
		return int(h.RowsTotal-h.RowsFree) > len(filter(e.server.jobs, (*job).hasPages))
	}
	return true
}

func (r *room) checkRead() {
	if !r.ownsPages() {
		r.engine.sim.fail("read-after-free", "%s reads pages of room %s that were given back", r.engine.server.name, r.id)
	}
}

// checkGrant checks that no other room may write the bytes of a new grant.
func (c *nic) checkGrant(g *grant) {
	s := g.room.engine.server
	s.spoiled = s.spoiled || g.room.engine.callers[g.room.id].namesAnothersPages
	for _, other := range slices.Concat(c.grants, c.rings.grants) {
		if !other.slot && other.room != g.room && other.room.engine.server == s && !other.room.released && other.mask.overlaps(g.mask) {
			c.sim.fail("shared-page", "%s grants bytes to room %s that room %s may still write", s.name, g.room.id, other.room.id)
		}
	}
}

// checkResult checks the result that a caller gets. A nil cause means complete.
func (j *job) checkResult(cause *messages.Cause, value string) {
	sim, id := j.sim, j.request.room
	switch lastStage := sim.plan.layout(j.request.prefill.instance, false).PP - 1; {
	case j.answered:
		sim.fail("told-twice", "%s gets a second result for room %s", j.place, id)
	case cause.GetKind() == messages.CauseKind_CAUSE_ACTOR_DIED: // the engine may set this cause itself, so checkEffects may not see it
		j.engine.checkOutcome(id, cause)
	case cause != nil:
		j.checkNotified()
		j.checkFact(cause)
		j.checkDoom()
	case j.prefill():
		if sim.plan.naming && !j.computed {
			sim.fail("early-complete", "room %s completes at %s before its last chunk", id, j.place)
		}
	case j.mustFail:
		sim.fail("wrong-prompt", "room %s completes at %s although its callers disagree about the request or name invalid pages", id, j.place)
	case sim.plan.naming && value != j.value(lastStage):
		sim.fail("wrong-value", "room %s at %s: got the value %q, want %q", id, j.place, value, j.value(lastStage))
	default:
		j.checkBytes("when it completes")
	}
}

// checkNotified checks that prefill has not waited out its limit for a request that decode had given up.
func (j *job) checkNotified() {
	const notifyMost = 3 * time.Second // on a network that loses nothing
	sim, r := j.sim, j.request
	if !j.prefill() || j.granted || !r.connected || sim.plan.loss > 0 || sim.now-j.calledAt < r.limit*9/10 {
		return
	}
	lostAt := max(sim.overtakenAt[r.room], sim.overtakenAt[messages.RoomID{}])
	for _, other := range r.decode.jobs {
		if other.failed() && other.reachedEngine() && sim.now-max(other.endedAt, j.calledAt, lostAt) > notifyMost {
			sim.fail("waited-out", "%s waited out its limit for room %s, which %s gave up %v earlier", j.place, r.room, other.place, sim.now-other.endedAt)
		}
	}
}

// checkBytes checks that decode has the bytes that it asked for, and that its other rows are untouched.
func (j *job) checkBytes(when string) {
	spoiledSource := func(o *job) bool {
		return o.engine != nil && o.engine.server.twin != nil && o.engine.server.twin.spoiled
	}
	if j.engine.server.spoiled || slices.ContainsFunc(j.request.prefill.jobs, spoiledSource) {
		return
	}
	buffer := make([]byte, 8)
	j.eachRow(0, tokensMost, func(row kv.Row, got []byte) {
		c, from, want := row.Component, j.prefix, buffer[:len(got)]
		if c.Chunked {
			from = max(from, j.length/c.Window*c.Window)
		} else if c.Window > 0 {
			from = max(from, j.length-min(j.length, c.Window))
		}
		compute(want, j.id, row)
		perRow := max(1, uint64(c.RowTokens))
		wanted := c.Kind == kv.Slot || row.Row >= from/perRow && row.Row < j.length/perRow ||
			c.OpenRow && from < j.length && row.Row == (j.length-1)/perRow
		harmless := c.Window > 0 && row.Row < j.length && bytes.Equal(got, want) // a window is sent in whole pages
		if !wanted && !harmless {
			j.engine.server.poison(want)
		}
		if !bytes.Equal(got, want) {
			j.sim.fail("wrong-bytes", "room %s (tokens %d to %d) at %s, %s: %s of layer %d, head %d, row %d is %x, want %x",
				j.request.room, j.prefix, j.length, j.place, when, c.Name, row.Layer, row.Head, row.Row, got, want)
		}
	})
	j.sim.covered.add(coverChecked)
	if *j.sim.plan.groups(j.instance) != (grouping{}) {
		j.sim.covered.add(coverGroups)
	}
	if j.sim.plan.openRow || j.sim.plan.chunked {
		j.sim.covered.add(coverOtherRows)
	}
}
