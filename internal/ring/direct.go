package ring

import (
	"fmt"
	"slices"
	"time"

	"kvferry/internal/paths"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// pair is an engine of this node and one that it writes to.
type pair struct{ from, to messages.Engine }

// route is the direct path of a pair, or its way through the outbox.
type route struct {
	pair
	outbox bool
}

func direct(p pair) route { return route{pair: p} }

// failure is the last use of a route, which has failed. It outlives the generation.
type failure struct {
	route
	why     string
	pause   time.Duration
	retryAt time.Time // zero if the route is never tried again
	over    bool      // retryAt has passed
	at      time.Time

	// After a damaged room, the failure also outlives a probe that passes: a card may damage only some writes.
	damaged bool
	sound   time.Duration // how long the route has been used since
	usedAt  time.Time     // of its last write
}

// onPost chooses the path of a write.
func (m *Machine) onPost(p Post) {
	k, of := m.linkOf(p.Node), pair{p.From, p.To}
	path, why := paths.Between(p.Source, p.Target, k.provider)
	if f := m.failureOf(direct(of)); f.holds() {
		path, why = paths.Ring, f.why
	}
	barred, bytes := paths.RingBarred(p.Source, p.Target), bytesOf(p.Copies)
	switch {
	case m.prefersOutbox(p, barred):
		m.queue(p)
	case path == paths.Ring && barred:
		m.refuseBarred(k, p, why)
	case path == paths.Ring, bytes == 0, !barred && bytes < m.limits.PieceBytes*paths.Pieces(p.Copies):
		m.queue(p)
	case k.passed[of]:
		m.noteSound(direct(of))
		m.emit(Pass(p))
	default: // the probe takes no longer than a part through the ring would
		f := m.flowOf(p)
		f.held = append(f.held, p)
		m.dirty = append(m.dirty, f.lane)
	}
}

func (m *Machine) refuseBarred(k *link, p Post, why string) {
	err := fmt.Errorf("the setting paths forbids the ring, and the cache cannot go direct: %s", why)
	for _, of := range []pair{{p.From, p.To}, {from: p.From}} {
		if f := m.failureOf(route{of, true}); f.holds() {
			err = fmt.Errorf("%w; nor from GPU to GPU: %s", err, f.why)
		}
	}
	m.emit(Written{Engine: p.From, Room: p.Room, Write: p.Write, Generation: k.generation, Outcome: rdma.Refused, Err: err})
}

// onUnreached closes the direct path of a pair, and sends all of a refused write through the ring. The write keeps
// its arrivals: the receiver counts them, so they could otherwise stand in for a lost arrival of another write.
func (m *Machine) onUnreached(ev Unreached) {
	p, why := ev.Post, fmt.Sprintf("the provider refused a direct write: %v", ev.Err)
	k, of := m.linkOf(p.Node), pair{p.From, p.To}
	if k.passed[of] { // the pair's other writes in flight do not lengthen the pause
		delete(k.passed, of)
		m.blame(direct(of), why, false)
	}
	switch {
	case paths.RingBarred(p.Source, p.Target):
		m.refuseBarred(k, p, why)
	case k.down: // only Unknown can report the arrivals
		m.emit(Written{Engine: p.From, Room: p.Room, Write: p.Write, Generation: k.generation, Outcome: rdma.Unknown, Err: ev.Err, Arrivals: ev.Arrivals})
	default:
		m.queue(p, ev.Arrivals...)
	}
}

func (m *Machine) failureOf(of route) *failure {
	return find(m.failures, func(f *failure) bool { return f.route == of })
}

// holds reports whether the route is closed. f may be nil.
func (f *failure) holds() bool { return f != nil && !f.over }

// pass opens the direct path of a lane until its generation ends.
func (m *Machine) pass(l *lane) {
	l.link.passed[l.pair] = true
	m.failures = slices.DeleteFunc(m.failures, func(f *failure) bool { return f.route == direct(l.pair) && !f.damaged })
	m.emit(Probed{From: l.from, To: l.to, Intact: true})
}

// noteSound counts a write towards the end of a route's record of failure.
func (m *Machine) noteSound(of route) {
	f := m.failureOf(of)
	if f == nil || f.holds() {
		return
	}
	if !f.usedAt.IsZero() {
		f.sound += min(m.now.Sub(f.usedAt), soundGapMost)
	}
	f.usedAt = m.now
	if f.sound >= soundFor || !f.damaged {
		remove(&m.failures, f)
	}
}

// tellDamaged tells the writer's node itself, because a room's outcome has only the first cause of any rank.
func (m *Machine) tellDamaged(ev Damaged) {
	if k := m.linkOf(ev.Node); k != nil && (ev.Outbox || !m.limits.NeedsDirect) {
		r := k.message(ev.Grant, 0)
		r.Body = &messages.Ring_Damaged{Damaged: &messages.RingDamaged{From: ev.From.Ref(), To: ev.To.Ref(), SinceMs: uint64(ev.Since.Milliseconds()), Outbox: ev.Outbox}}
		m.emit(Send{ev.Node, r})
	}
}

// onDamaged closes a route for a pause. A room that began before the last pause does not lengthen it.
func (m *Machine) onDamaged(from messages.Node, d *messages.RingDamaged) {
	of := route{pair{d.GetFrom().Engine(), d.GetTo().Engine()}, d.GetOutbox()}
	if m.limits.NeedsDirect && !of.outbox || m.slotsOf(of.from) == nil { // an engine without slots is gone, or has never sent a probe
		return
	}
	if f := m.failureOf(of); f == nil || f.over && d.GetSinceMs() <= uint64(m.now.Sub(f.at).Milliseconds()) {
		if k := m.linkOf(from); k != nil && !of.outbox {
			delete(k.passed, of.pair)
		}
		m.blame(of, "a cache arrived changed", false)
	}
	m.failureOf(of).damaged = true
}

// blame closes a route: for good if bytes were wrong, and otherwise for a pause that grows.
// A probe also fails if the link breaks for another reason.
func (m *Machine) blame(of route, why string, forGood bool) {
	f := &failure{route: of, why: messages.CutText(why, paths.WhyBytesMost), pause: m.limits.Reprobe, at: m.now}
	if before := m.failureOf(of); before != nil {
		f.pause, f.damaged = min(reprobeGrowth*before.pause, reprobeMost), before.damaged
		remove(&m.failures, before)
	}
	e := Probed{From: of.from, To: of.to, Outbox: of.outbox, Why: f.why}
	if !forGood {
		f.retryAt, e.Pause = m.now.Add(f.pause), f.pause
		m.wakeBy(f.retryAt)
	}
	m.failures = append(m.failures, f)
	if len(m.failures) > failuresMost {
		m.emit(Reprobe{m.failures[0].from, m.failures[0].to, m.failures[0].outbox})
		m.failures = slices.Delete(m.failures, 0, 1)
	}
	m.emit(e)
}

// blameUnanswered blames the probe of a lane that is about to end, if it has landed. Its arrival may be what broke
// the link, or may never come.
func (m *Machine) blameUnanswered(l *lane) {
	if l.probe != nil && l.probe.state == telling {
		m.blame(direct(l.pair), "the receiver did not confirm the probe", false)
	}
}

// reroute chooses the path of the writes that have waited for a probe.
func (m *Machine) reroute(l *lane) {
	for _, f := range slices.Clone(l.flows) {
		held := f.held
		f.held = nil
		for _, p := range held {
			m.onPost(p)
		}
		m.sweep(f)
	}
}

func (m *Machine) tickFailures() {
	for _, f := range m.failures {
		if f.over || f.retryAt.IsZero() {
			continue
		}
		f.over = !m.now.Before(f.retryAt)
		if f.over {
			m.emit(Reprobe{f.from, f.to, f.outbox})
		} else {
			m.wakeBy(f.retryAt)
		}
	}
}
