package pairing

import (
	"cmp"
	"container/heap"
	"slices"
	"time"
)

// A step visits only the remote nodes that it has affected or whose deadline has passed, so most steps
// visit few nodes even in a large cluster. Work that opens connections needs a permit: the first handshake
// with a node, and new messages to a node whose link is idle.

// permits is a pool of permits. At most Limits.Handshakes remote nodes hold one of them at a time.
type permits struct {
	held  int
	queue []*remoteNode // oldest first; may contain nodes that no longer need a permit
}

// scheduling is a remote node's place in the Directory's queues.
type scheduling struct {
	attended  bool      // in Directory.attending
	queued    bool      // in the queue for outbound permits
	permit    *permits  // the source of the permit that the node holds, or nil
	permitAt  time.Time // when it got its last permit
	permitEnd time.Time // when that permit expires
	sentAt    time.Time // when it was last sent a message; zero once it has acknowledged one
	deadline  time.Time // zero if the node is not in Directory.deadlines
	index     int       // in Directory.deadlines
}

// attend makes the current step visit a node.
func (d *Directory) attend(n *remoteNode) {
	if !n.attended {
		n.attended = true
		d.attending = append(d.attending, n)
	}
}

// visitRemotes sends what is due, and hands out the free permits.
func (d *Directory) visitRemotes() {
	for len(d.deadlines) > 0 && reached(d.now, d.deadlines[0].deadline) {
		d.attend(d.deadlines[0])
		d.deadlines.set(d.deadlines[0], time.Time{})
	}
	slices.SortFunc(d.attending, func(a, b *remoteNode) int { return a.node.Compare(b.node) })
	queued := len(d.outbound.queue)
	for _, n := range d.attending {
		n.attended = false
		if d.remotes[n.node] == n {
			d.visit(n)
		}
	}
	clear(d.attending)
	d.attending = d.attending[:0]
	// Shuffle the newly queued nodes. If they stayed sorted by name, all nodes of a cluster would contact
	// the same node first.
	slices.SortStableFunc(d.outbound.queue[queued:], func(a, b *remoteNode) int { return cmp.Compare(a.random, b.random) })
	d.issue(&d.inbound)
	d.issue(&d.outbound)
}

func (d *Directory) visit(n *remoteNode) {
	if reached(d.now, n.checkAt) {
		d.checkCatalog(n)
	}
	if reached(d.now, n.retryAt) {
		d.retryProvider(n)
	}
	if n.permit != nil && reached(d.now, n.permitEnd) {
		n.returnPermit()
	}
	if !n.queued && d.needsPermit(n) {
		n.queued = true
		d.outbound.queue = append(d.outbound.queue, n)
	}
	next := earlier(n.checkAt, n.retryAt)
	if n.reachable() && !(n.idle && n.queued) {
		next = earlier(next, d.sendDue(n))
	}
	if n.permit != nil && n.up && n.version > 0 && !d.awaitsAck(n) {
		n.returnPermit()
	}
	if n.permit != nil {
		next = earlier(next, n.permitEnd)
	}
	if !n.queued {
		next = earlier(next, n.openAt)
	}
	d.deadlines.set(n, next)
}

// needsPermit reports whether a node has work that is due and may not start without a permit.
func (d *Directory) needsPermit(n *remoteNode) bool {
	return n.permit == nil && (reached(d.now, n.openAt) || n.idle && n.reachable() && d.hasNews(n))
}

// issue gives free permits to the nodes that have waited longest.
func (d *Directory) issue(p *permits) {
	for len(p.queue) > 0 && p.held < d.c.Limits.Handshakes {
		n := p.queue[0]
		p.queue[0], p.queue = nil, p.queue[1:]
		if d.remotes[n.node] != n {
			continue
		}
		needed := !n.opened
		if p == &d.outbound {
			n.queued = false
			if !d.wants(n) {
				n.openAt = time.Time{}
			}
			needed = d.needsPermit(n)
		}
		if needed {
			p.held++
			n.permit, n.permitAt = p, d.now
			n.permitEnd = d.now.Add(d.permitTime())
			d.open(n)
		}
		d.visit(n)
	}
}

// permitTime returns how long a node may hold a permit: about until the first resend. The work then goes on without
// one, so that a node whose cards or ports do not answer delays no others.
func (d *Directory) permitTime() time.Duration { return d.c.Limits.ResendMin/2 + d.slack() }

// open starts the first handshake with a node, unless it has started.
func (d *Directory) open(n *remoteNode) {
	if !n.opened {
		n.opened, n.openAt = true, time.Time{}
		d.emit(OpenLink{Node: n.node})
	}
}

func (n *remoteNode) returnPermit() {
	if n.permit != nil {
		n.permit.held--
		n.permit = nil
	}
}

// reached reports whether a deadline is set and has passed.
func reached(now, deadline time.Time) bool { return !deadline.IsZero() && !now.Before(deadline) }

// deadlines is a heap of remote nodes, with the earliest deadline first.
type deadlines []*remoteNode

// set changes a node's deadline. The zero time removes the node.
func (h *deadlines) set(n *remoteNode, at time.Time) {
	if !n.deadline.IsZero() {
		heap.Remove(h, n.index)
	}
	n.deadline = at
	if !at.IsZero() {
		heap.Push(h, n)
	}
}

func (h deadlines) Len() int           { return len(h) }
func (h deadlines) Less(i, j int) bool { return h[i].deadline.Before(h[j].deadline) }

func (h deadlines) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *deadlines) Push(x any) {
	n := x.(*remoteNode)
	n.index, *h = len(*h), append(*h, n)
}

func (h *deadlines) Pop() any {
	last := len(*h) - 1
	n := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return n
}
