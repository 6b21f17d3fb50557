package fabric

import (
	"cmp"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/remote"
)

// refusedAfter is how long remoting retries an address without a listener before it reports a
// failure.
const refusedAfter = 2 * time.Second

// link is an ordered connection from one node to an address.
type link struct {
	queue   []parcel
	pumping bool // a goroutine is delivering messages
	refused bool // the address has no listener, and the sender's PeerDown is scheduled
	broken  bool // a message could not be delivered, so the next one needs a new connection
}

// parcel is an actor message in flight.
type parcel struct {
	due     time.Time
	deliver func(*Node)
}

// send puts a message on the link from one node to an address.
func (n *Net) send(from *Node, to string, deliver func(*Node)) {
	r := direction{from.address, to}
	n.mu.Lock()
	if n.nodes[from.address] != from {
		n.mu.Unlock()
		return // the sender is detached
	}
	l := n.links[r]
	if l == nil {
		l = &link{}
		n.links[r] = l
	}
	copies := 1
	if n.chanceLocked(n.faults.MessageDuplicate) {
		copies = 2
	}
	for range copies {
		if n.chanceLocked(n.faults.MessageLoss) {
			continue
		}
		now := n.clock.Now()
		due := now.Add(n.delayLocked())
		if last := len(l.queue) - 1; last >= 0 && due.Before(l.queue[last].due) {
			due = l.queue[last].due
		}
		l.queue = append(l.queue, parcel{due, deliver})
		n.clock.AfterFunc(due.Sub(now), func() { n.pump(r) })
	}
	n.mu.Unlock()
}

// pump delivers a link's due messages in order.
func (n *Net) pump(r direction) {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.links[r]
	if l == nil || l.pumping {
		return
	}
	l.pumping = true
	defer func() { l.pumping = false }()
	for len(l.queue) > 0 && !l.queue[0].due.After(n.clock.Now()) {
		passes := n.passesLocked(messagesOnly, hostOf(r.from), hostOf(r.to))
		if !passes && n.faults.Hold {
			return // hold the messages until the cut heals
		}
		p := l.queue[0]
		l.queue = l.queue[1:]
		d := n.nodes[r.to]
		if d == nil || !passes {
			l.broken = true
			n.lostLocked(r, l, passes)
			continue
		}
		from := n.nodes[r.from]
		reconnects := l.broken && from != nil
		l.broken = false
		n.mu.Unlock()
		if reconnects {
			reportConnection(from, d)
		}
		p.deliver(d)
		n.mu.Lock()
	}
}

// reportConnection tells both ends of a new connection, as package remoting does.
func reportConnection(a, b *Node) {
	a.System().EventStream.Publish(&remote.EndpointConnectedEvent{Address: b.address})
	b.System().EventStream.Publish(&remote.EndpointConnectedEvent{Address: a.address})
}

// lostLocked handles an undeliverable message. If the host is reachable but has no listener, the
// sender is notified after refusedAfter. A cut causes no notification.
func (n *Net) lostLocked(r direction, l *link, passes bool) {
	from := n.nodes[r.from]
	if !passes || l.refused || from == nil {
		return
	}
	l.refused = true
	n.clock.AfterFunc(refusedAfter, func() { from.PeerDown(r.to) })
}

// pumpAll delivers the due messages of all links, including those held during a cut.
func (n *Net) pumpAll() {
	n.mu.Lock()
	directions := make([]direction, 0, len(n.links))
	for r := range n.links {
		directions = append(directions, r)
	}
	n.mu.Unlock()
	slices.SortFunc(directions, compareDirections)
	for _, r := range directions {
		n.pump(r)
	}
}

func compareDirections(x, y direction) int {
	return cmp.Or(cmp.Compare(x.from, y.from), cmp.Compare(x.to, y.to))
}

// drop removes a link and its queued messages.
func (n *Net) drop(r direction) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.links, r)
}
