package pairing

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// remoteNode holds the Directory's state for one incarnation of another node.
type remoteNode struct {
	node    messages.Node
	address string // empty until the link first comes up
	up      bool
	suspect bool

	// superseded is true if another node has since connected from the same address.
	superseded bool

	// carried is the last generation that was up. It is zero once that generation is
	// fenced here.
	carried rdma.Generation

	// The node's catalog. If this version was refused, refused holds the reason.
	version  uint64
	refused  string
	assembly assembly
	claims   []*claim

	// The delivery of the local catalog to the node.
	catalog   delivery
	acked     uint64 // a version that the node acknowledged; moves to catalog.acked once the node's own catalog arrives
	refusedBy string // why the node refused the local catalog, if it did

	reports    map[pairName]*messages.Readiness // readiness reports from the node
	deliveries map[pairName]*delivery           // local readiness reports to the node
}

// delivery tracks a versioned message that is resent until it is acknowledged.
type delivery struct {
	acked uint64
	sent  uint64 // the version last sent; the backoff applies to it
	again backoff
}

// due reports whether the current version must be sent, because it is new or its
// acknowledgement is overdue.
func (b *delivery) due(now time.Time, current uint64) bool {
	return b.acked < current && (b.sent != current || !now.Before(b.again.at))
}

func (b *delivery) markSent(now time.Time, current uint64, l *Limits) {
	if b.sent != current {
		b.sent = current
		b.again.reset()
	}
	b.again.next(now, l.ResendMin, l.ResendMax, 0)
}

// at returns the time of the next resend, or the zero time if none is needed.
func (b *delivery) at(current uint64) time.Time {
	if b.acked >= current {
		return time.Time{}
	}
	return b.again.at
}

// reachable reports whether messages should be sent to the node. Messages to a suspect
// node would only pile up.
func (n *remoteNode) reachable() bool { return n.up && !n.suspect }

func (d *Directory) remoteNode(node messages.Node) *remoteNode {
	n := d.remotes[node]
	if n == nil {
		n = &remoteNode{node: node, reports: map[pairName]*messages.Readiness{}, deliveries: map[pairName]*delivery{}}
		d.remotes[node] = n
	}
	return n
}

func (d *Directory) onLinkUp(ev LinkUp) {
	if ev.Generation == (rdma.Generation{}) {
		panic(fmt.Sprintf("pairing: link up with %s without its generation, which is needed to fence replaced engines", ev.Node))
	}
	n := d.remoteNode(ev.Node)
	n.up, n.suspect, n.superseded = true, false, false
	n.address, n.carried = ev.Address, ev.Generation
	n.resume()
	// The handshake proves that this incarnation owns the address, so no other one does.
	for _, o := range d.remotes {
		if o != n && ev.Address != "" && o.address == ev.Address {
			o.superseded = true
		}
	}
	d.inOrder(d.settle)
}

// resume makes all unacknowledged messages due immediately.
func (n *remoteNode) resume() {
	n.catalog.sent = 0
	for _, b := range n.deliveries {
		b.sent = 0
	}
}

func (d *Directory) onLinkDown(ev LinkDown) {
	if n := d.remotes[ev.Node]; n != nil {
		n.up = false
	}
}

func (d *Directory) onLinkSuspect(ev LinkSuspect) {
	n := d.remotes[ev.Node]
	if n == nil {
		return
	}
	if n.suspect = ev.Suspect; !n.suspect {
		n.resume()
	}
}

// onLinkLost removes a node and all its engines.
func (d *Directory) onLinkLost(ev LinkLost) {
	n := d.remotes[ev.Node]
	if n == nil {
		return
	}
	d.withdraw(n, n.claims, ev.Cause)
	// Contenders that were waiting for a probe of this node can take its slots.
	delete(d.remotes, ev.Node)
	d.inOrder(d.settle)
}

// withdraw removes the given claims of a node from their slots.
func (d *Directory) withdraw(n *remoteNode, gone []*claim, cause *messages.Cause) {
	for _, c := range slices.Clone(gone) {
		d.forget(c)
		if s := d.slots[c.place()]; s != nil {
			d.leave(s, c, cause)
		}
	}
}

// sendAllDue sends the catalogs and readiness reports that are due to reachable nodes.
func (d *Directory) sendAllDue() {
	var due []*remoteNode
	for _, n := range d.remotes { // sorted below
		if n.reachable() && (n.catalog.due(d.now, d.version) || len(d.dueReports(n)) > 0) {
			due = append(due, n)
		}
	}
	slices.SortFunc(due, func(a, b *remoteNode) int { return messages.Node.Compare(a.node, b.node) })
	for _, n := range due {
		d.sendDue(n)
	}
}

// dueReports returns, sorted, the pairs whose readiness report must be sent to n.
func (d *Directory) dueReports(n *remoteNode) (due []pairName) {
	for name, b := range n.deliveries {
		if p := d.pairs[name]; p != nil && b.due(d.now, p.report.GetSequence()) {
			due = append(due, name)
		}
	}
	slices.SortFunc(due, pairName.compare)
	return due
}

func (d *Directory) sendDue(n *remoteNode) {
	if n.catalog.due(d.now, d.version) {
		n.catalog.markSent(d.now, d.version, &d.c.Limits)
		d.sendCatalog(n)
	}
	for _, name := range d.dueReports(n) {
		p := d.pairs[name]
		n.deliveries[name].markSent(d.now, p.report.GetSequence(), &d.c.Limits)
		d.emit(SendTo{Node: n.node, Body: p.reportFor(n.node)})
	}
}

// nextSend returns when the next resend to n is due, or the zero time if none is.
func (d *Directory) nextSend(n *remoteNode) time.Time {
	if !n.reachable() {
		return time.Time{}
	}
	t := n.catalog.at(d.version)
	for name, b := range n.deliveries {
		if p := d.pairs[name]; p != nil {
			t = earlier(t, b.at(p.report.GetSequence()))
		}
	}
	return t
}

// pairName identifies a pair by the names of its instances.
type pairName struct{ prefill, decode string }

func (p pairName) compare(o pairName) int {
	return cmp.Or(cmp.Compare(p.prefill, o.prefill), cmp.Compare(p.decode, o.decode))
}
