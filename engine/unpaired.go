package engine

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"kvferry/messages"
	"kvferry/pairing"
)

// Partners lists the pairs of a node's instances. It only explains failures, and may be a second old.
type Partners struct {
	Pairs []Partner
	Lost  []pairing.Loss
}

// Partner is one pair. Why is empty if it is ready.
type Partner struct{ Prefill, Decode, Why string }

// partnersNamed limits the instances that a cause lists.
const partnersNamed = 3

// explainUnpaired adds the registry's reason to the outcome of a request that has waited in vain for a pair.
func (m *Machine) explainUnpaired(q *request, o *messages.Outcome) *messages.Outcome {
	peer, cause := m.peerOf(q), o.GetCause()
	_, paused := m.paused[peer] // the room has the reason
	if m.partners == nil || paused || m.Pairs[peer] != nil || cause.GetKind() != messages.CauseKind_CAUSE_EXPIRED || cause.GetOrigin() != m.self.String() {
		return o
	}
	meant := cmp.Or(peer, m.meant(q.from))
	why, remedy := m.whyLost(meant), m.config.Remedy
	if why == "" && meant == "" && len(m.Pairs) > 0 {
		why, remedy = m.despiteReadyPairs(), ""
	} else if why == "" {
		why = m.whyUnpaired(meant)
	} else if meant != "" {
		remedy = "" // the request's own server had joined
	}
	if why == "" {
		return o
	}
	explained := proto.CloneOf(o)
	explained.Cause.Text = messages.CutText(WithRemedy(cause.Text+": "+why, remedy), messages.CauseTextMost)
	return explained
}

// WithRemedy adds Config.Remedy to the reason why a pair is missing. The node cannot tell a server that it refuses from one
// that does not run.
func WithRemedy(why, remedy string) string {
	if remedy == "" {
		return why
	}
	return why + ". If a server or one of its hosts runs but has not joined, " + remedy
}

// whyLost explains that a peer is lost, or returns "". If the peer is "", a loss counts only if it has left no partner.
func (m *Machine) whyLost(peer string) string {
	hasPartner := slices.ContainsFunc(m.partners.Pairs, func(p Partner) bool {
		_, isOwn := m.peerIn(p.Prefill, p.Decode)
		return isOwn
	})
	for _, l := range slices.Backward(m.partners.Lost) {
		isOfOtherRole := (l.Role == messages.Role_ROLE_PREFILL) != m.prefill
		isRecent := m.now.Sub(l.At) < pairing.LossShown
		if isOfOtherRole && isRecent && (l.Engine.Instance == peer || peer == "" && !hasPartner) {
			return fmt.Sprintf("%s instance %s is lost: %s", m.otherRole(), l.Engine.Instance, l.Why)
		}
	}
	return ""
}

// whyPeerLost explains that the instance that a request is for is lost, and has no pair. Otherwise it returns "".
func (m *Machine) whyPeerLost(q *request) string {
	peer := cmp.Or(m.peerOf(q), m.meant(q.from))
	if m.partners == nil || peer == "" || m.Pairs[peer] != nil {
		return ""
	}
	return m.whyLost(peer)
}

func (m *Machine) otherRole() string {
	if m.prefill {
		return "decode"
	}
	return "prefill"
}

// despiteReadyPairs explains a request that no instance has come for, although some could have. It only names the others, because
// nothing shows that the request was theirs. It returns "" if there are none.
func (m *Machine) despiteReadyPairs() string {
	var unready []string
	for _, p := range m.partners.Pairs {
		other, isOwn := m.peerIn(p.Prefill, p.Decode)
		if isOwn && p.Why != "" {
			unready = append(unready, other)
		}
	}
	if len(unready) == 0 {
		return ""
	}
	return fmt.Sprintf(`no %s server came for the room, although a pair is ready. If the router chose one whose pair is not (%s), "kvferry pairs" says why`,
		m.otherRole(), strings.Join(unready[:min(len(unready), partnersNamed)], ", "))
}

// whyUnpaired explains why this instance has no pair with a peer. If the peer is "", any instance may be meant.
func (m *Machine) whyUnpaired(peer string) string {
	var known, whys []string
	for _, p := range m.partners.Pairs {
		other, ok := m.peerIn(p.Prefill, p.Decode)
		switch {
		case !ok:
			continue
		case other == peer:
			return p.Why
		case p.Why != "":
			whys = append(whys, fmt.Sprintf("the pair with %s is not ready: %s", other, p.Why))
		}
		known = append(known, other)
	}
	role := m.otherRole()
	switch {
	case len(known) == 0:
		return "this node knows no " + role + " instance"
	case peer != "":
		return fmt.Sprintf("this node knows no %s instance of that name, but %s", role, strings.Join(known[:min(len(known), partnersNamed)], ", "))
	}
	return strings.Join(whys[:min(len(whys), partnersNamed)], "; ")
}

// ReasonTexts returns each reason once, although every node of a pair finds it, and often for every component.
func ReasonTexts(reasons []*messages.Reason) (texts []string) {
	var shapes []string
	var components [][]string
	for _, r := range reasons {
		shape := withoutComponent(r)
		i := slices.IndexFunc(shapes, func(kept string) bool { return shape == kept || strings.HasSuffix(shape, ": "+kept) })
		if i < 0 {
			texts, shapes, components = append(texts, r.GetText()), append(shapes, shape), append(components, []string{r.GetComponent()})
		} else if !slices.Contains(components[i], r.GetComponent()) {
			components[i] = append(components[i], r.GetComponent())
		}
	}
	for i, names := range components {
		if len(names) > 1 {
			texts[i] += " (also for " + strings.Join(names[1:], ", ") + ")"
		}
	}
	return texts
}

func withoutComponent(r *messages.Reason) string {
	isName := func(word string) bool { return strings.Trim(word, "`,:") == r.GetComponent() }
	return strings.Join(slices.DeleteFunc(strings.Fields(r.GetText()), isName), " ")
}
