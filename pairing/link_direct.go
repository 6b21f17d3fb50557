package pairing

import (
	"time"

	"kvferry/messages"
)

// directWish is this node's wish for a provider that reaches the GPUs of both nodes; see rule G10.
type directWish struct {
	direct    string // from Prefer
	offered   string // the value of direct when the last handshake began
	whyMissed string // why the last generation with that provider did not come up
}

// onPrefer changes the wish. A Link that uses the wished provider has nothing to return to.
func (l *Link) onPrefer(provider string) {
	l.direct = provider
	switch {
	case provider != "" && provider == l.provider:
		l.setHome(provider)
	case l.phase == up:
		l.planTry()
	}
}

// offerDirect returns the provider for Hello.direct, or "". A room is waiting while the Link wakes, so a provider
// that has failed is then left out for longer.
func (l *Link) offerDirect() string {
	pause := l.c.Limits.ProviderRetry
	if l.waking() && l.proven != "" {
		pause *= directWakeRetries
	}
	if at, failed := l.failed[l.offered]; failed && l.now.Sub(at) < pause && l.offered != l.demanded() {
		return ""
	}
	return l.offered
}

// chooseDirect returns the peer's endpoint for the provider that both nodes wish, or nil.
func (l *Link) chooseDirect(h *messages.Hello) *messages.Endpoint {
	if l.direct == "" || h.GetDirect() != l.direct || !l.works(l.direct) && len(h.GetEndpoints()) > 1 {
		return nil
	}
	return find(h.GetEndpoints(), l.direct)
}

// followWish begins a new generation if the wish has changed since the last handshake.
func (l *Link) followWish() {
	switch {
	case l.offered == l.direct:
	case l.phase == idle && l.greeted:
		l.wake()
	case !l.working():
	case l.provider == l.direct, !l.wished && (l.direct == "" || !l.works(l.direct)):
		l.offered = l.direct // a new generation would have the same provider
	default:
		l.endGeneration(FenceWanted{Reason: "the engines need another provider", Kind: FenceRenewal})
	}
}

// connectTimeout returns how long the session of the current generation may take to connect.
func (l *Link) connectTimeout() time.Duration {
	if l.wished || l.trying() {
		return l.c.Limits.ConnectTimeout * directConnectPercent / 100
	}
	return l.c.Limits.ConnectTimeout
}
