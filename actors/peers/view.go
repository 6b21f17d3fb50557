package peers

import (
	"cmp"
	"slices"
	"strings"

	"kvferry/actors/observe/status"
	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/pairing"
	"kvferry/pairing/paths"
)

// view follows a link's effects, to describe the link to operators.
type view struct {
	status.Link
	trusted string               // the state to which a suspect link returns
	offered []*messages.Endpoint // by the remote node
	failed  map[string]string    // why each provider last failed to connect
}

// noteOffer remembers the providers in a handshake message. A Hello that demands one provider leaves out the others.
func (v *view) noteOffer(e *messages.Envelope) {
	if hello := e.GetHello(); hello != nil && len(hello.GetEndpoints()) >= len(v.offered) {
		v.offered = hello.GetEndpoints()
	} else if ack := e.GetHelloAck(); ack != nil {
		v.offered = ack.GetEndpoints()
	}
}

// opened reports whether this node has begun a handshake. Until then it has no link to show.
func (v *view) opened() bool { return v.State != "" }

// note updates the view for an effect, and reports whether v.Link may have changed.
func (v *view) note(effect pairing.LinkEffect, own []*messages.Endpoint) bool {
	switch e := effect.(type) {
	case pairing.Transmit:
		if v.opened() || e.Envelope.GetHello() == nil && e.Envelope.GetHelloAck() == nil {
			return false
		}
		v.State = "connecting"
	case pairing.Idle:
		v.State = "idle"
	case pairing.Up:
		v.State, v.Provider = "up", e.Provider
		v.Why, v.WhyCode = v.whyChosen(e.Provider, own)
		if e.Preferred {
			v.Why, v.WhyCode = "not "+paths.SameHost+": it does not reach the caches on the GPUs", codes.PassedOver
		}
	case pairing.Down:
		v.State, v.LastError = "down", e.Cause.GetText()
	case pairing.Lost:
		if !v.opened() {
			return false
		}
		v.State, v.LastError = "down", e.Cause.GetText()
	case pairing.SuspectChanged:
		if e.Suspect && v.Healthy() {
			v.State, v.trusted = "suspect", v.State
		} else if !e.Suspect && v.State == "suspect" {
			v.State = v.trusted
		}
	case pairing.Misfit:
		v.State = cmp.Or(v.State, "connecting")
		v.LastError = "the nodes are incompatible: " + e.Field + ": got " + e.Got + ", want " + e.Want
	case pairing.ProviderFailed:
		if v.failed == nil {
			v.failed = map[string]string{}
		}
		v.failed[e.Provider] = e.Reason
		v.Why, v.WhyCode = v.whyChosen("", own)
	default:
		return false
	}
	return true
}

// whyChosen explains why the link uses the chosen provider. It gives a reason for each provider that was
// skipped. own lists this node's providers in order of preference.
func (v *view) whyChosen(chosen string, own []*messages.Endpoint) (why, code string) {
	var reasons []string
	for _, e := range own {
		name := e.GetProvider()
		if name == chosen {
			break
		}
		switch {
		case !slices.ContainsFunc(v.offered, func(o *messages.Endpoint) bool { return o.GetProvider() == name }):
			reasons = append(reasons, "not "+name+": the peer does not offer it")
			if name == paths.EFA {
				code = codes.NoEFAThere
			}
		case v.failed[name] != "":
			wrapped := strings.Split(v.failed[name], name+": ") // the innermost error has the reason
			reasons = append(reasons, "not "+name+": "+wrapped[len(wrapped)-1])
		case chosen != "":
			reasons = append(reasons, "not "+name+": the peer prefers "+chosen)
			code = codes.PeerPrefers
		}
	}
	if len(reasons) == 0 {
		return "first choice of this node", codes.FirstChoice
	}
	return strings.Join(reasons, "; "), cmp.Or(code, codes.PassedOver)
}
