package pairing

import (
	"encoding/binary"
	"hash/fnv"
	"slices"
	"time"

	"kvferry/messages"
)

// contact holds what decides whether a link to a remote node is opened.
type contact struct {
	listed    *NodeListed // the node's engines according to gossip; nil if it has announced none
	requested bool        // the node has asked for a link
	returned  bool        // the node is back after a lost link, and may have an outdated catalog of this node
	openAt    time.Time   // when to queue for the first handshake; zero if that is not planned
	opened    bool        // OpenLink has been emitted, or the link has been up
	checkAt   time.Time   // when to compare the node's catalog with listed; zero if that is not planned
}

// related reports whether a node's engines concern a local engine: they have the other role, or they may
// belong to the same instance.
func related(listed *NodeListed, c *claim) bool {
	if listed == nil {
		return false
	}
	if c.Role == messages.Role_ROLE_PREFILL {
		return listed.Decode || mayHave(listed, c.Engine.Instance)
	}
	return listed.Prefill || mayHave(listed, c.Engine.Instance)
}

// mayHave reports whether a node may have an engine of an instance.
func mayHave(listed *NodeListed, instance string) bool {
	return listed != nil && (listed.More || slices.Contains(listed.Instances, instance))
}

// instances returns the names that gossip lists for the node.
func (c *contact) instances() []string {
	if c.listed == nil {
		return nil
	}
	return c.listed.Instances
}

// wants reports whether this node must exchange catalogs with a remote node.
func (d *Directory) wants(n *remoteNode) bool {
	if d.c.Limits.AllEngines && n.listed != nil && (n.listed.Prefill || n.listed.Decode) {
		return true
	}
	return n.returned || d.awaits(n) || slices.ContainsFunc(d.local, func(c *claim) bool { return related(n.listed, c) })
}

// awaits reports whether an arriving engine waits for a node's catalog.
func (d *Directory) awaits(n *remoteNode) bool {
	return slices.ContainsFunc(d.arriving, func(c *claim) bool { return mayHave(n.listed, c.Engine.Instance) })
}

func (d *Directory) onNodeListed(ev NodeListed) {
	if ev.Node == d.c.Self {
		return
	}
	n := d.remoteNode(ev.Node)
	before := n.instances()
	n.listed = &ev
	d.planContact(n)
	d.noteListed(n, before)
	d.planCheck(n)
}

func (d *Directory) onNodeFound(ev NodeFound) {
	if d.hasForgotten(ev.Node) {
		d.planContact(d.remoteNode(ev.Node))
	}
}

// planContact calls planOpen with a random delay. The delay spreads the handshakes, because all nodes hear
// the same gossip at the same moment.
func (d *Directory) planContact(n *remoteNode) {
	n.returned = d.hasForgotten(n.node)
	window := time.Duration(max(0, len(d.remotes)-d.c.Limits.Handshakes)) * d.c.Limits.HandshakeSpacing
	d.planOpen(n, time.Duration(n.jitter()%uint64(window+1)))
}

// markForgotten records a lost node. That node may not have noticed the loss. It then still expects to get
// every change of the local catalog.
func (d *Directory) markForgotten(node messages.Node) {
	if d.forgotten == nil || len(d.forgotten) >= forgottenMost {
		d.forgotten = map[string]uint64{}
	}
	d.forgotten[node.Name] = node.Incarnation
}

func (d *Directory) hasForgotten(node messages.Node) bool {
	incarnation, ok := d.forgotten[node.Name]
	return ok && incarnation == node.Incarnation
}

func (d *Directory) onLinkRequested(ev LinkRequested) {
	if n := d.remoteNode(ev.Node); !n.requested && !n.opened {
		n.requested = true
		d.inbound.queue = append(d.inbound.queue, n)
	}
}

// planOpen schedules the first handshake with a remote node, if the two must exchange catalogs.
func (d *Directory) planOpen(n *remoteNode, delay time.Duration) {
	if !n.opened && d.wants(n) {
		n.openAt = earlier(n.openAt, d.now.Add(delay))
		d.attend(n)
	}
}

// planCheck schedules checkCatalog if a node's catalog disagrees with gossip. The check is delayed,
// because the node's next catalog is usually already on its way.
func (d *Directory) planCheck(n *remoteNode) {
	if n.checkAt.IsZero() && n.outdated() {
		n.checkAt = d.now.Add(d.c.Limits.ProbeTimeout)
		d.attend(n)
	}
}

// outdated reports whether a node's catalog has an instance that gossip does not list.
func (n *remoteNode) outdated() bool {
	return n.listed != nil && slices.ContainsFunc(n.claims, func(c *claim) bool { return !mayHave(n.listed, c.Engine.Instance) })
}

// checkCatalog wakes the link to a peer whose catalog is still outdated. The peer may have forgotten this
// node. If the peer has no engines left, it has no reason to make contact again.
func (d *Directory) checkCatalog(n *remoteNode) {
	n.checkAt = time.Time{}
	if n.outdated() {
		n.checkAt = d.now.Add(d.c.Limits.ReprobeEvery)
		d.emit(OpenLink{Node: n.node})
	}
}

// admitArriving lets local engines contend for their positions. An engine first waits for the catalogs of the
// other nodes of its instance, so that it cannot take the rank of a running engine.
func (d *Directory) admitArriving() {
	for _, c := range slices.Clone(d.arriving) {
		if d.now.Before(d.admitAt(c)) && d.lacksCatalogOf(c.Engine.Instance) {
			continue
		}
		d.arriving = slices.DeleteFunc(d.arriving, func(o *claim) bool { return o == c })
		d.admit(c)
	}
}

// admitAt returns when an arriving engine stops waiting for catalogs.
func (d *Directory) admitAt(c *claim) time.Time { return c.since.Add(d.c.Limits.ProbeTimeout) }

func (d *Directory) lacksCatalogOf(instance string) bool {
	for _, n := range d.remotes {
		if n.version == 0 && mayHave(n.listed, instance) {
			return true
		}
	}
	return false
}

// pairSeed returns a number that looks random and depends only on the two incarnations.
func pairSeed(self, peer messages.Node) uint64 {
	h := fnv.New64a()
	for _, n := range [...]messages.Node{self, peer} {
		h.Write(binary.BigEndian.AppendUint64([]byte(n.Name), n.Incarnation))
	}
	return mix(h.Sum64())
}

// jitter returns the next number of a node's pseudo-random sequence.
func (n *remoteNode) jitter() uint64 {
	n.random = mix(n.random)
	return n.random
}

// mix is one step of SplitMix64.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
