package seeded_test

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
)

// lastRooms is the first number of the rooms that begin after the faults and must complete.
const lastRooms = 999

// attempt is one attempt of one room: a caller on each engine.
type attempt struct {
	id             messages.RoomID
	length, prefix uint64
	callers        []*caller
}

// caller uses one engine for one attempt. It runs in the loop, driven only by messages and timers.
type caller struct {
	*attempt
	run    *run
	name   string
	at     *attachment // nil: not opened yet, or never
	handle actors.Handle

	answers, ends int
	place         kv.Placement
	refused       error
	ended         *actors.Ended
	over          bool // ended, refused, or its engine is gone
}

// pattern returns the seed of the bytes, which differs between attempts.
func (a *attempt) pattern() uint64 { return a.id.Room*16 + uint64(a.id.Attempt) }

// open begins an attempt. One of its callers may give up.
func (d *run) open(room uint64, number uint32, length, prefix uint64, abort bool) *attempt {
	a := &attempt{id: messages.RoomID{Room: room, Attempt: number}, length: length, prefix: prefix}
	d.attempts = append(d.attempts, a)
	d.trace("room %s begins: [%d,%d)", a.id, prefix, length)
	for _, s := range d.slots {
		l := &caller{attempt: a, run: d, name: fmt.Sprintf("room %s of %s %s", a.id, s.instance, s.rank)}
		a.callers = append(a.callers, l)
		d.loop.AfterFunc(d.upTo(300*time.Millisecond), func() { l.open(s) })
	}
	if abort {
		d.loop.AfterFunc(d.upTo(2*time.Second), a.callers[d.rng.IntN(len(a.callers))].abort)
	}
	return a
}

func (l *caller) abort() {
	if l.at != nil && !l.over {
		l.run.trace("%s gives up", l.name)
		l.at.send(&actors.AbortRoom{Room: l.id, Handle: l.handle, Reason: "seeded"})
	}
}

func (l *caller) open(s *slot) {
	l.at = s.engine
	if l.at == nil || !l.at.serving {
		if l.id.Room >= lastRooms { // retry
			l.run.loop.AfterFunc(100*time.Millisecond, func() { l.open(s) })
			return
		}
		l.refuse(fmt.Errorf("no engine is attached"))
		return
	}
	l.at.callers = append(l.at.callers, l)
	l.handle = actors.Handle(l.at.process.env.NextID())
	const wait = 20 * time.Second
	if s.role == messages.Role_ROLE_PREFILL {
		l.at.send(&actors.OpenSend{Room: l.id, Handle: l.handle, Tokens: l.length, Wait: wait, Opened: l.onOpened, Ended: l.onEnded})
		return
	}
	l.at.send(&actors.OpenReceive{Room: l.id, Handle: l.handle, Prefill: "p", Prefix: l.prefix, Length: l.length, Wait: wait, Opened: l.onOpened, Ended: l.onEnded})
}

// refuse ends a caller whose room was not opened. It usually aborts the other callers, which would
// otherwise wait for this one.
func (l *caller) refuse(err error) {
	l.refused, l.over = err, true
	if l.run.chance(0.8) {
		for _, o := range l.callers {
			l.run.loop.AfterFunc(l.run.upTo(400*time.Millisecond), o.abort)
		}
	}
}

func (l *caller) onOpened(o *actors.Opened, err error) {
	if l.answers++; l.answers > 1 {
		l.run.fail("%s: opened %d times", l.name, l.answers)
	}
	if l.at.process.dead {
		return // the caller died with its process
	}
	if err != nil {
		l.refuse(err)
		return
	}
	l.place = o.At
	l.at.give(l, o.At)
	if l.at.slot.role == messages.Role_ROLE_PREFILL {
		l.compute(0)
	}
}

// compute fills the pages, chunk by chunk.
func (l *caller) compute(from uint64) {
	d := l.run
	d.loop.AfterFunc(d.upTo(50*time.Millisecond), func() {
		if l.over || from == l.length {
			return
		}
		to := min(from+1+uint64(d.rng.IntN(60)), l.length)
		l.at.Fill(l.pattern(), l.place, from, to)
		if to == l.length {
			l.at.FillState(l.pattern(), l.place, to)
		}
		l.at.send(&actors.SendChunk{Room: l.id, Handle: l.handle, To: to, Whole: true})
		l.compute(to)
	})
}

func (l *caller) onEnded(e *actors.Ended) {
	d := l.run
	if l.ends++; l.ends > 1 || l.answers != 1 {
		d.fail("%s: ended %d times, opened %d times", l.name, l.ends, l.answers)
	}
	if l.at.process.dead {
		return
	}
	l.ended, l.over = e, true
	if l.at.slot.role == messages.Role_ROLE_PREFILL {
		l.at.Fill(0, l.place, 0, l.length) // the caller owns the pages and may overwrite them
	}
	l.check("at completion")
	free := func() {
		if !l.at.gone {
			l.check("when it was freed")
			l.at.send(&actors.FreePages{Room: l.id, Handle: l.handle})
		}
	}
	if d.chance(0.5) {
		free()
		return
	}
	d.loop.AfterFunc(d.upTo(2*time.Second), free)
}

// check verifies the bytes of a decode caller whose room is complete.
func (l *caller) check(when string) {
	if !l.ended.Outcome.GetComplete() || l.at.slot.role == messages.Role_ROLE_PREFILL {
		return
	}
	if wrong := l.at.Wrong(l.pattern(), l.place, l.prefix, l.length); wrong > 0 {
		l.run.fail("%s: %d bytes are wrong %s", l.name, wrong, when)
	}
}

// known returns the outcome and whether the caller knows it. The caller does not know it in three cases:
//   - Its engine went away before the room's own outcome arrived.
//   - It was excused: no receiver needed anything from its engine.
//   - The outcome was reported as unknown.
func (l *caller) known() (complete, known bool) {
	switch {
	case l.at == nil || l.refused != nil:
		return false, true
	case l.ended == nil || l.ended.Outcome.GetComplete():
		return l.ended != nil && !l.ended.Excused, l.ended != nil && !l.ended.Excused
	}
	kind := l.ended.Outcome.GetCause().GetKind()
	return false, kind != messages.CauseKind_CAUSE_UNKNOWN_OUTCOME && !(l.at.gone && kind == messages.CauseKind_CAUSE_DETACHED)
}

// agree requires the same outcome from all callers that know it. Prefill need not take part in a fully
// cached room.
func (a *attempt) agree(d *run) {
	var complete, failed *caller
	for _, l := range a.callers {
		if !l.over {
			d.fail("%s: no result", l.name)
		}
		if l.at != nil && !l.at.gone && l.refused == nil && l.ends != 1 {
			d.fail("%s: ended %d times", l.name, l.ends)
		}
		done, known := l.known()
		switch {
		case done:
			complete = l
		case known && !(a.prefix == a.length && l.prefill()):
			failed = l
		}
	}
	if complete != nil && failed != nil {
		d.fail("room %s has two outcomes: %s, and %s", a.id, complete.end(), failed.end())
	}
}

// full reports whether an attempt failed for lack of pages.
func (a *attempt) full() bool {
	return slices.ContainsFunc(a.callers, func(l *caller) bool {
		if refusal, ok := errors.AsType[*actors.RefusedError](l.refused); ok { // the caller never got pages
			return refusal.Kind == messages.CauseKind_CAUSE_NO_CAPACITY
		}
		return l.ended != nil && l.ended.Outcome.GetCause().GetKind() == messages.CauseKind_CAUSE_NO_CAPACITY
	})
}

func (l *caller) prefill() bool {
	return l.at == nil || l.at.slot.role == messages.Role_ROLE_PREFILL
}

// how classifies the result for statistics.
func (l *caller) how() string {
	switch {
	case l.refused != nil:
		return "refused"
	case l.ended == nil:
		return "without an engine"
	case l.ended.Outcome.GetComplete():
		return "complete"
	}
	return l.ended.Outcome.GetCause().GetKind().String()
}

func (l *caller) end() string {
	switch {
	case l.refused != nil:
		return fmt.Sprintf("%s: refused: %v", l.name, l.refused)
	case l.ended == nil:
		return l.name + ": its engine is gone"
	case l.ended.Outcome.GetComplete():
		return l.name + ": complete"
	}
	return fmt.Sprintf("%s: %s", l.name, l.ended.Outcome.GetCause().GetText())
}
