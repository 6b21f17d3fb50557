package engine

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/pairing"
)

// Drops notifies prefill engines of requests that decode has given up. It repeats each drop until the
// drop is acknowledged, for at most dropKeep. Drops belongs to the node, because the decode engine may be
// detached while a drop is still being repeated. Prefill engines that appear within dropKeep are notified
// too: the request may have reached a replacement engine.
type Drops struct {
	prefills instances
	recent   []recentDrop // oldest first
	pending  map[dropKey]*pendingDrop
	wake     time.Time
	out      []*ToPeer
}

type recentDrop struct {
	*Drop
	until time.Time
}

type dropKey struct {
	room     messages.RoomID
	from, to messages.Engine
}

type pendingDrop struct {
	message    *ToPeer
	due, until time.Time
	pause      time.Duration
}

// NewDrops returns a Drops that knows no prefill instance.
func NewDrops() *Drops { return &Drops{prefills: instances{}, pending: map[dropKey]*pendingDrop{}} }

// Step handles a *Drop, a *pairing.Seen, a *FromPeer with a DroppedAck, or a Tick. It returns the messages to send.
func (d *Drops) Step(now time.Time, ev Event) []*ToPeer {
	d.out = nil
	for len(d.recent) > 0 && (!now.Before(d.recent[0].until) || len(d.recent) >= dropsMost) {
		d.recent = d.recent[1:]
	}
	switch ev := ev.(type) {
	case *Drop:
		if !ev.Met {
			d.recent = append(d.recent, recentDrop{ev, now.Add(dropKeep)})
		}
		for _, s := range d.Prefills() {
			d.notify(now, ev, s, ev.Except)
		}
	case *pairing.Seen:
		d.onSeen(now, ev)
	case *FromPeer:
		ack := ev.Body.(*messages.Room)
		delete(d.pending, dropKey{ack.ID(), ack.GetTo().Engine(), ack.GetFrom().Engine()})
	case Tick:
		d.resend(now)
	}
	if len(d.pending) == 0 {
		d.wake = time.Time{}
	}
	return d.out
}

// Deadline returns when the next Tick is due. It returns the zero time if no drop is pending.
func (d *Drops) Deadline() time.Time { return d.wake }

// Prefills returns the known prefill instances, sorted by name. A new engine must receive each returned
// Seen as an event.
func (d *Drops) Prefills() []*pairing.Seen {
	return slices.SortedFunc(maps.Values(d.prefills), func(a, b *pairing.Seen) int { return cmp.Compare(a.Instance, b.Instance) })
}

func (d *Drops) onSeen(now time.Time, s *pairing.Seen) {
	var before []messages.Member
	if old := d.prefills[s.Instance]; old != nil {
		before = old.Members
	}
	d.prefills.update(s)
	maps.DeleteFunc(d.pending, func(k dropKey, _ *pendingDrop) bool { return k.to.Instance == s.Instance && !lists(s.Members, k.to) })
	for _, r := range d.recent {
		d.notify(now, r.Drop, s, before)
	}
}

func lists(members []messages.Member, e messages.Engine) bool {
	return slices.ContainsFunc(members, func(m messages.Member) bool { return m.Engine == e })
}

// notify starts sending a drop to the engines of an instance, if that instance may have the request.
func (d *Drops) notify(now time.Time, drop *Drop, s *pairing.Seen, except []messages.Member) {
	if name := d.prefills.named(drop.Prefill); name != "" && name != s.Instance {
		return
	}
	for _, m := range s.Members {
		if k := (dropKey{drop.Room, drop.From, m.Engine}); d.pending[k] == nil && !lists(except, m.Engine) && len(d.pending) < dropsMost {
			body := messages.NewRoom(drop.Room, drop.From, m.Engine, &messages.Dropped{Cause: drop.Cause})
			d.pending[k] = &pendingDrop{message: &ToPeer{Node: m.Node, Body: body}, due: now, until: now.Add(dropKeep), pause: dropFirst}
			d.sendIfDue(now, d.pending[k])
		}
	}
}

func (d *Drops) resend(now time.Time) {
	d.wake = time.Time{}
	maps.DeleteFunc(d.pending, func(_ dropKey, p *pendingDrop) bool { return !now.Before(p.until) })
	for _, k := range slices.SortedFunc(maps.Keys(d.pending), func(a, b dropKey) int {
		return cmp.Or(compareIDs(a.room, b.room), compareEngines(a.from, b.from), compareEngines(a.to, b.to))
	}) {
		d.sendIfDue(now, d.pending[k])
	}
}

func compareEngines(a, b messages.Engine) int {
	return cmp.Or(cmp.Compare(a.Instance, b.Instance), a.Rank.Compare(b.Rank), cmp.Compare(a.Incarnation, b.Incarnation))
}

func (d *Drops) sendIfDue(now time.Time, p *pendingDrop) {
	if !now.Before(p.due) {
		p.due, p.pause = now.Add(p.pause), min(2*p.pause, dropMost)
		d.out = append(d.out, p.message)
	}
	// A Tick visits all pending drops, so Ticks stay at least dropFirst apart.
	d.wake = earliest(d.wake, now.Add(max(p.due.Sub(now), dropFirst)))
}
