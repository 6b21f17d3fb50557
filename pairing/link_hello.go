package pairing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// propose starts the handshake for a new generation.
func (l *Link) propose() {
	l.phase = proposing
	l.proposer = true
	l.offered = l.direct
	l.nonce = l.c.Nonce()
	l.resend.reset()
	l.sendHello()
}

// sendHello sends or resends the current proposal in a new envelope.
func (l *Link) sendHello() {
	l.handshake = l.transmit(l.c.Peer, &messages.Hello{
		Cluster:    l.c.Cluster,
		VersionMin: l.c.VersionMin, VersionMax: l.c.VersionMax,
		NumberAbove: l.sent, NumberSeen: l.taken,
		Generation: l.top + 1, Nonce: l.nonce,
		Endpoints: l.endpoints(), Direct: l.offerDirect(),
	})
	l.resend.next(l.now, l.c.Limits.ResendMin, l.longestDelay(l.c.Limits.ResendMax), l.c.Nonce())
}

// longestDelay shortens a delay while rooms wait for the Link.
func (l *Link) longestDelay(usual time.Duration) time.Duration {
	if l.urgent() {
		return min(usual, urgentPings*l.c.Limits.PingEvery)
	}
	return usual
}

// onHello handles the peer's proposal. A repeated proposal is answered immediately. A new
// one is answered after the current generation has been fenced.
func (l *Link) onHello(number uint64, h *messages.Hello) {
	if !l.leaveAt.IsZero() {
		return
	}
	if field, got, want := l.fits(h); field != "" {
		l.refuse(number, field, got, want)
		return
	}
	l.missed = 0
	switch {
	case l.gen != (rdma.Generation{}) && !l.proposer && h.GetNonce() == l.theirs():
		l.sendAck() // the peer has not received the answer
		return
	case l.phase == proposing && l.low: // both nodes sent a Hello; the local one wins, and the peer will answer it
		if l.resend.wait > l.c.Limits.ResendMin { // the peer has dropped earlier copies, as it does until gossip names this node
			l.sendHello()
		}
		return
	}
	l.pending = h
	switch {
	case l.unopened():
		l.emit(Requested{})
	case l.phase == idle:
		l.wake()
	default:
		l.drop(l.cause(messages.CauseKind_CAUSE_TRANSPORT, "the peer began a new generation"))
	}
}

// maxAhead limits how far a Hello's generation may exceed the highest one known here, so
// that generation numbers cannot overflow. No real link redials 2^32 times. HelloAck
// needs no such limit, because it must echo this node's nonce.
const maxAhead = 1 << 32

// fits returns the field that makes a Hello unacceptable, or an empty field if none does.
func (l *Link) fits(h *messages.Hello) (field, got, want string) {
	if h.GetCluster() != l.c.Cluster {
		return "cluster", fmt.Sprintf("%q", h.GetCluster()), fmt.Sprintf("%q", l.c.Cluster)
	}
	if v := min(h.GetVersionMax(), l.c.VersionMax); v < h.GetVersionMin() || v < l.c.VersionMin {
		return "version", versions(h.GetVersionMin(), h.GetVersionMax()), versions(l.c.VersionMin, l.c.VersionMax)
	}
	if l.choose(h.GetEndpoints()) == nil {
		return "providers", providers(h.GetEndpoints()), providers(l.c.Endpoints)
	}
	if g := h.GetGeneration(); g > l.top && g-l.top > maxAhead {
		return "generation", fmt.Sprint(g), fmt.Sprintf("at most %d", l.top+maxAhead)
	}
	return "", "", ""
}

func providers(es []*messages.Endpoint) string {
	names := make([]string, 0, len(es))
	for _, e := range es[:min(len(es), 16)] {
		names = append(names, e.GetProvider())
	}
	return strings.Join(names, " ")
}

// answer accepts a Hello. All lower generations must already be fenced here. If the peer
// is the dialer, this node starts listening before it sends HelloAck.
func (l *Link) answer(h *messages.Hello) {
	if !l.greeted { // later Hellos list failed providers last
		l.peerOrder = h.GetEndpoints()
	}
	e := cmp.Or(l.chooseDirect(h), l.demandedOf(h.GetEndpoints()), l.choose(h.GetEndpoints()))
	number := max(h.GetGeneration(), l.top+1)
	l.top = number
	l.generation = generation{gen: l.join(number, l.c.Nonce(), h.GetNonce()), provider: e.GetProvider(), endpoint: e.GetEndpoint()}
	l.offered = l.direct
	l.wished = l.provider == l.offered
	l.version = min(h.GetVersionMax(), l.c.VersionMax)
	l.phase = answering
	l.limitAt = l.now.Add(l.c.Limits.ConnectTimeout)
	l.ack = &messages.HelloAck{
		Version: l.version, Generation: messages.GenerationWire(l.gen),
		Endpoints: l.c.Endpoints, Provider: l.provider,
	}
	if !l.low {
		l.open()
	}
	l.sendAck()
}

func (l *Link) sendAck() {
	l.handshake = l.transmit(l.c.Peer, &messages.HelloAck{
		Version: l.ack.Version, Generation: l.ack.Generation, Endpoints: l.ack.Endpoints, Provider: l.ack.Provider,
		NumberAbove: l.sent, NumberSeen: l.taken,
	})
}

// join builds a generation from its number and both nonces.
func (l *Link) join(number, ours, theirs uint64) rdma.Generation {
	if l.low {
		return rdma.Generation{Number: number, Low: ours, High: theirs}
	}
	return rdma.Generation{Number: number, Low: theirs, High: ours}
}

// theirs returns the peer's nonce in the current generation.
func (l *Link) theirs() uint64 {
	if l.low {
		return l.gen.High
	}
	return l.gen.Low
}

func (l *Link) oursIn(g rdma.Generation) uint64 {
	if l.low {
		return g.Low
	}
	return g.High
}

// onHelloAck handles the peer's answer to a Hello.
func (l *Link) onHelloAck(number uint64, a *messages.HelloAck) {
	g := a.GetGeneration().Rdma()
	switch {
	case l.phase == proposing && l.oursIn(g) == l.nonce && g.Number > l.top:
		l.agree(number, g, a)
	case l.agreed() && g == l.gen:
		// A duplicate answer to a resent Hello.
	case l.agreed() && l.proposer && l.oursIn(g) == l.nonce:
		// The peer lost its state and answered the same Hello differently.
		l.drop(l.cause(messages.CauseKind_CAUSE_TRANSPORT, "the peer answered one hello with two generations"))
	default:
		l.notFit(number, "generation", g.String(), l.gen.String())
	}
}

func (l *Link) agree(number uint64, g rdma.Generation, a *messages.HelloAck) {
	if v := a.GetVersion(); v < l.c.VersionMin || v > l.c.VersionMax {
		l.refuse(number, "version", fmt.Sprint(v), versions(l.c.VersionMin, l.c.VersionMax))
		l.drop(l.cause(messages.CauseKind_CAUSE_PROTOCOL, "no common version"))
		return
	}
	e := find(a.GetEndpoints(), a.GetProvider())
	if e == nil || find(l.c.Endpoints, a.GetProvider()) == nil {
		l.refuse(number, "providers", a.GetProvider(), providers(l.c.Endpoints))
		l.drop(l.cause(messages.CauseKind_CAUSE_PROTOCOL, "no common provider"))
		return
	}
	l.top = g.Number
	l.version = a.GetVersion()
	l.peerOrder = a.GetEndpoints()
	l.generation = generation{gen: g, proposer: true, provider: e.GetProvider(), endpoint: e.GetEndpoint()}
	l.wished = l.provider == l.offered
	l.open()
	l.finishHandshake()
}

// confirms reports whether a ping shows that the peer has received the HelloAck.
func (l *Link) confirms(p *messages.Ping) bool {
	return l.phase == answering && p != nil && p.GetGeneration().Rdma() == l.gen
}

// confirm finishes the handshake on the answering side. If this node is the dialer, it
// dials here, because the peer is known to be listening.
func (l *Link) confirm() {
	if l.low {
		l.open()
	}
	l.finishHandshake()
	if l.connected {
		l.goUp()
	}
}

// finishHandshake enters the connecting phase. The proposer sends a ping to confirm the
// HelloAck, and keeps pinging until the peer responds.
func (l *Link) finishHandshake() {
	l.greeted = true
	l.phase = connecting
	l.limitAt = l.now.Add(l.connectTimeout())
	l.firstPing = l.pings + 1
	l.restartWatch()
	if !l.probeAt.IsZero() {
		l.probed(true)
	}
	if l.proposer {
		l.ping()
	}
}

// endpoints returns the local endpoints by preference, with recently failed providers
// last. A Link that wakes from idle puts the provider that it used before first, because a room is
// waiting. A demanded provider is listed alone, so that a peer of any release chooses it.
func (l *Link) endpoints() []*messages.Endpoint {
	if e := l.demandedOf(l.c.Endpoints); e != nil {
		return []*messages.Endpoint{e}
	}
	var good, bad []*messages.Endpoint
	for _, e := range l.worthTrying(l.c.Endpoints) {
		switch {
		case l.waking() && e.GetProvider() == l.proven:
			good = slices.Insert(good, 0, e)
		case l.works(e.GetProvider()):
			good = append(good, e)
		default:
			bad = append(bad, e)
		}
	}
	return append(good, bad...)
}

// works reports whether a provider has had no failure within Limits.ProviderRetry.
func (l *Link) works(provider string) bool {
	at, failed := l.failed[provider]
	return !failed || l.now.Sub(at) >= l.c.Limits.ProviderRetry
}

// choose returns the peer's first endpoint whose provider works on this node. If all
// common providers have failed recently, it picks the one that failed longest ago. It
// returns nil if there is no common provider.
func (l *Link) choose(theirs []*messages.Endpoint) *messages.Endpoint {
	var last *messages.Endpoint
	for _, e := range l.worthTrying(theirs) {
		if find(l.c.Endpoints, e.GetProvider()) == nil {
			continue
		}
		if l.works(e.GetProvider()) {
			return e
		}
		if last == nil || l.failed[e.GetProvider()].Before(l.failed[last.GetProvider()]) {
			last = e
		}
	}
	return last
}

func find(es []*messages.Endpoint, provider string) *messages.Endpoint {
	for _, e := range es {
		if e.GetProvider() == provider {
			return e
		}
	}
	return nil
}
