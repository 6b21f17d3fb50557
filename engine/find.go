package engine

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/pairing"
)

// instances holds the known prefill instances by name, paired or not.
type instances map[string]*pairing.Seen

func (all instances) update(s *pairing.Seen) {
	all[s.Instance] = s
	if len(s.Members) == 0 {
		delete(all, s.Instance)
	}
}

// named returns the instance that a request names, directly or by an address that only this instance has.
// Otherwise it returns "", and every instance is a candidate. Servers of one host often have the same
// address, because they all have the default port.
func (all instances) named(from Prefill) string {
	if from.Instance != "" || from.Address == "" {
		return from.Instance
	}
	if at := all.at(from.Address); len(at) == 1 {
		return at[0]
	}
	return ""
}

// at returns the instances that have an address, in any order.
func (all instances) at(address string) (names []string) {
	for name, instance := range all {
		if slices.Contains(instance.Addresses, address) {
			names = append(names, name)
		}
	}
	return names
}

// candidates returns the sorted names of the instances that may compute a request.
func (m *Machine) candidates(from Prefill) []string {
	if name := m.prefills.named(from); name != "" {
		return []string{name}
	}
	names := slices.AppendSeq(slices.AppendSeq(slices.Collect(maps.Keys(m.prefills)), maps.Keys(m.Pairs)), maps.Keys(m.Unfit))
	slices.Sort(names)
	return slices.Compact(names)
}

// dpSize returns the number of DP groups of a prefill instance, or 0 if the instance is unknown.
func (m *Machine) dpSize(instance string) int {
	if p := m.Pairs[instance]; p != nil {
		return p.Fit.Prefill().DP
	}
	if s := m.prefills[instance]; s != nil {
		return s.DP
	}
	return 0
}

// lacksRank reports whether a prefill instance is known, and has no such DP rank.
func (m *Machine) lacksRank(instance string, dp int) bool {
	size := m.dpSize(instance)
	return size > 0 && dp >= size
}

// noSuchRank returns the cause for a request that names a DP rank that its prefill instance lacks.
func (m *Machine) noSuchRank(instance string, dp int) *messages.Cause {
	size := m.dpSize(instance)
	cause := m.cause(messages.CauseKind_CAUSE_PROTOCOL, "prefill dp rank is %d, instance %s has dp size %d: want 0 to %d", dp, instance, size, size-1)
	cause.Code = codes.ClientError
	return cause
}

// find fails a queued decode request that no instance can serve. In a naming engine find also opens the
// room as soon as the prefill instance and its DP rank are certain. If either is uncertain, inquiries
// have to determine the instance and the rank.
func (m *Machine) find(q *request) {
	name, candidates := m.prefills.named(q.from), m.candidates(q.from)
	switch size, unfit := m.dpSize(name), m.allUnfit(candidates); {
	case m.lacksRank(name, q.from.DP):
		m.abort(q, m.noSuchRank(name, q.from.DP))
	case unfit != nil && !m.meeting(q):
		m.abort(q, unfit)
	case name != "" && (q.from.DP >= 0 || size == 1) && !q.watches:
		m.kind.onFound(q, Prefill{Instance: name, DP: max(0, q.from.DP), Contact: q.from.Contact})
	}
}

// allUnfit returns why the first of some instances does not fit, if none does. Otherwise it returns nil.
func (m *Machine) allUnfit(names []string) *messages.Cause {
	return ofAll(names, func(name string) *messages.Cause { return m.Unfit[name] })
}

// ofAll returns the cause of the first instance if each has one, and otherwise nil.
func ofAll(names []string, cause func(string) *messages.Cause) *messages.Cause {
	if len(names) == 0 || slices.ContainsFunc(names, func(name string) bool { return cause(name) == nil }) {
		return nil
	}
	return cause(names[0])
}

// findAll reconsiders all queued decode requests after a prefill instance has changed.
func (m *Machine) findAll() {
	if m.prefill {
		return
	}
	for _, q := range slices.Collect(m.queue.Each) {
		q.askAt = m.now
		m.agenda.set(q, m.now)
		m.restoreName(q)
		m.find(q)
	}
	m.reviewDue()
}

// onSeen updates a prefill instance, which may be gone.
func (m *Machine) onSeen(s *pairing.Seen) {
	if len(s.Members) == 0 && !m.prefill {
		m.onPrefillLost(s.Instance, m.whyGone(s.Instance))
	}
	for _, key := range append([]string{s.Instance}, s.Addresses...) {
		m.noteServed(key, sighting{instance: s.Instance, at: m.now})
	}
	delete(m.foundAt, s.Instance)
	m.prefills.update(s)
	m.findAll()
}

// notFound explains why no prefill was found for a request. The text says which prefill the request
// names, and which instances are paired.
func (m *Machine) notFound(q *request) string {
	var paired []string
	for _, name := range slices.Sorted(maps.Keys(m.Pairs)) {
		if size := m.dpSize(name); size > 1 {
			paired = append(paired, fmt.Sprintf("%s (dp 0 to %d)", name, size-1))
		} else {
			paired = append(paired, name+" (dp 0)")
		}
	}
	lost, remedy := m.whyPeerLost(q), m.config.Remedy
	if lost != "" {
		lost, remedy = "; "+lost, "" // the request's own server had joined
	}
	if len(paired) == 0 {
		text := fmt.Sprintf("no prefill instance was paired with this one within %v", q.prompt.Limit)
		if q.from != (Prefill{DP: -1}) {
			text += ", and the request names " + m.describe(q.from)
		}
		return WithRemedy(text+lost, remedy)
	}
	if more := len(paired) - pairedShown; more > 0 {
		paired = append(paired[:pairedShown], fmt.Sprintf("%d more", more))
	}
	text := fmt.Sprintf("no paired prefill instance opened the room within %v: the request names %s; paired instances: %s%s",
		q.prompt.Limit, m.describe(q.from), strings.Join(paired, ", "), lost)
	if q.unmet != nil {
		return text + "; " + q.unmet.Error()
	}
	if q.from.Instance != "" && m.prefills.unknown(q.from) {
		return WithRemedy(text, remedy)
	}
	return text
}

// describe formats the prefill that a request names.
func (m *Machine) describe(from Prefill) string {
	var all []string
	if from.Instance != "" {
		all = append(all, "instance "+from.Instance)
	}
	if from.Address != "" {
		address := "address " + from.Address
		if n := len(m.prefills.at(from.Address)); n == 0 {
			address += " (no known instance has it)"
		} else if n > 1 {
			address += fmt.Sprintf(" (%d instances have it)", n)
		}
		all = append(all, address)
	}
	if from.DP >= 0 {
		all = append(all, fmt.Sprintf("dp %d", from.DP))
	}
	if len(all) == 0 {
		return "no prefill instance"
	}
	return strings.Join(all, ", ")
}
