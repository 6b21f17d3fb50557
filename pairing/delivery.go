package pairing

import (
	"slices"
	"time"
)

// delivery tracks a versioned message that is resent until it is acknowledged.
type delivery struct {
	acked uint64
	sent  uint64 // the version last sent; the backoff applies to it
	again backoff
}

// unsent reports whether the current version has yet to be sent.
func (b *delivery) unsent(current uint64) bool { return b.acked < current && b.sent != current }

// due reports whether the current version must be sent, because it is new or its
// acknowledgement is overdue.
func (b *delivery) due(now time.Time, current uint64) bool {
	return b.unsent(current) || reached(now, b.at(current))
}

// at returns the time of the next resend, or the zero time if none is needed.
func (b *delivery) at(current uint64) time.Time {
	if b.acked >= current {
		return time.Time{}
	}
	return b.again.at
}

// markSent schedules the resend of a message. If acknowledgements are slow, the resend delay grows in
// proportion to their delay and gets jitter, so that resends do not add to an overload.
func (d *Directory) markSent(n *remoteNode, b *delivery, current uint64) {
	if b.sent != current {
		b.sent = current
		b.again.reset()
	}
	least, jitter := d.c.Limits.ResendMin, uint64(0)
	if !n.permitAt.IsZero() {
		n.sentAt = d.now
		least = max(least, d.slack())
		if n.catalog.acked == 0 { // so far, only the handshake shows how slow the peer is
			least = max(least, min(2*d.now.Sub(n.permitAt), firstResendMost))
		}
	}
	if least > d.c.Limits.ResendMin {
		jitter = n.jitter()
	}
	b.again.next(d.now, least, d.c.Limits.ResendMax, jitter)
}

// noteAck updates d.pace, the average time until a message is acknowledged. It measures from when the
// last copy of the message was sent, so that a lost copy is not mistaken for a slow node.
func (d *Directory) noteAck(n *remoteNode) {
	if !n.sentAt.IsZero() {
		d.pace += (min(d.now.Sub(n.sentAt), d.c.Limits.ResendMax) - d.pace) / paceWeight
		n.sentAt = time.Time{}
	}
}

// slack returns how long an answer may take at the current pace.
func (d *Directory) slack() time.Duration { return min(paceFactor*d.pace, d.c.Limits.ResendMax) }

// holdsBack reports whether a pair's readiness report must wait before it goes to n; see Limits.ReportDelay.
func (d *Directory) holdsBack(p *pair, n *remoteNode) bool {
	return n.idle && d.now.Before(p.heldUntil)
}

// hasNews reports whether a message for n is ready to be sent for the first time.
func (d *Directory) hasNews(n *remoteNode) bool {
	for p, b := range n.deliveries {
		if b.unsent(p.report.GetSequence()) && !d.holdsBack(p, n) {
			return true
		}
	}
	return n.catalog.unsent(d.version)
}

// awaitsAck reports whether n has yet to acknowledge a message that is not held back.
func (d *Directory) awaitsAck(n *remoteNode) bool {
	for p, b := range n.deliveries {
		if b.acked < p.report.GetSequence() && !d.holdsBack(p, n) {
			return true
		}
	}
	return n.catalog.acked < d.version
}

// sendDue sends the catalog and the readiness reports that are due to n. It returns when the next one is
// due, or the zero time.
func (d *Directory) sendDue(n *remoteNode) time.Time {
	if n.catalog.due(d.now, d.version) {
		d.sendCatalog(n)
		d.markSent(n, &n.catalog, d.version)
	}
	next := n.catalog.at(d.version)
	var due []*pair
	for p, b := range n.deliveries { // sorted below
		switch sequence := p.report.GetSequence(); {
		case b.acked >= sequence:
		case d.holdsBack(p, n):
			next = earlier(next, p.heldUntil)
		case b.due(d.now, sequence):
			due = append(due, p)
		default:
			next = earlier(next, b.again.at)
		}
	}
	slices.SortFunc(due, func(a, b *pair) int { return a.name.compare(b.name) })
	for _, p := range due {
		d.emit(SendTo{Node: n.node, Body: p.reportFor(n.node)})
		d.markSent(n, n.deliveries[p], p.report.GetSequence())
		next = earlier(next, n.deliveries[p].again.at)
	}
	return next
}

// address sets the nodes that must receive a pair's readiness report.
func (d *Directory) address(p *pair, to []*remoteNode) {
	for _, n := range p.recipients {
		if !slices.Contains(to, n) {
			delete(n.deliveries, p)
			d.attend(n)
		}
	}
	for _, n := range to {
		if n.deliveries == nil {
			n.deliveries = map[*pair]*delivery{}
		}
		if n.deliveries[p] == nil {
			n.deliveries[p] = &delivery{}
		}
		d.attend(n)
	}
	p.recipients = to
}
