package pairing

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// neighbor is another node, in one life of it.
type remoteNode struct {
	node    messages.Node
	address string // "" before its link was up
	up      bool
	suspect bool

	// superseded: another node was met at the same address since.
	superseded bool

	// carried is the last generation that was up and is not fenced here; zero for
	// none.
	carried rdma.Generation

	// Their catalog: the version that we hold, and why it serves nothing if it
	// does not.
	version  uint64
	refused  string
	assembly assembly
	claims   []*claim

	// Ours with them.
	catalog   delivery
	acked     uint64 // before anything of theirs came
	refusedBy string // why they serve nothing of us

	reports    map[pairName]*messages.Readiness // theirs
	deliveries map[pairName]*delivery           // ours
}

// debt is something that is said until it is acknowledged.
type delivery struct {
	acked uint64
	sent  uint64 // what the backoff belongs to
	again backoff
}

// due says whether it is to be said now: it is new, or not acknowledged in time.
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

// at is when it is due; zero for never.
func (b *delivery) at(current uint64) time.Time {
	if b.acked >= current {
		return time.Time{}
	}
	return b.again.at
}

// reachable says whether anything is said to the node: what is said to a suspect
// one would only queue.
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
		panic(fmt.Sprintf("pairing: link up with %s without its generation: what is replaced could not be fenced", ev.Node))
	}
	n := d.remoteNode(ev.Node)
	n.up, n.suspect, n.superseded = true, false, false
	n.address, n.carried = ev.Address, ev.Generation
	n.resume()
	// A handshake with this life was just made there, so no other life is there.
	for _, o := range d.remotes {
		if o != n && ev.Address != "" && o.address == ev.Address {
			o.superseded = true
		}
	}
	d.inOrder(d.settle)
}

// resume has everything that is owed said at once.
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

// onLinkLost ends all engines of a node.
func (d *Directory) onLinkLost(ev LinkLost) {
	n := d.remotes[ev.Node]
	if n == nil {
		return
	}
	d.withdraw(n, n.claims, ev.Cause)
	// Contenders waited for a probe of it: its loss is the answer.
	delete(d.remotes, ev.Node)
	d.inOrder(d.settle)
}

// withdraw takes claims of a node out of their places.
func (d *Directory) withdraw(n *remoteNode, gone []*claim, cause *messages.Cause) {
	for _, c := range slices.Clone(gone) {
		d.forget(c)
		if s := d.slots[c.place()]; s != nil {
			d.leave(s, c, cause)
		}
	}
}

// speakAll says to every node what it has not acknowledged and what is due.
func (d *Directory) sendAllDue() {
	var due []*remoteNode
	for _, n := range d.remotes { // in order below
		if n.reachable() && (n.catalog.due(d.now, d.version) || len(d.dueReports(n)) > 0) {
			due = append(due, n)
		}
	}
	slices.SortFunc(due, func(a, b *remoteNode) int { return messages.Node.Compare(a.node, b.node) })
	for _, n := range due {
		d.sendDue(n)
	}
}

// dueWords names the pairs of which our word is due to be said to a node, in order.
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

// owes is when the next thing is due to be said to a node; zero for never.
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

// pairName names two instances.
type pairName struct{ prefill, decode string }

func (p pairName) compare(o pairName) int {
	return cmp.Or(cmp.Compare(p.prefill, o.prefill), cmp.Compare(p.decode, o.decode))
}
