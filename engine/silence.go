package engine

import (
	"cmp"
	"maps"
	"slices"

	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
)

// A naming engine is silent when its process has given no sign of life for Limits.SilenceTimeout. The registry tells the
// engines on all nodes. The ranks of a DP group compute together, so one silent rank stops them all. Each engine of that
// group therefore fails its own requests, and the other side learns of it as of any failure.

// hear notes a call of the engine. Only an engine that has sent Alive can become silent.
func (m *Machine) hear(call Call) {
	_, alive := call.(Alive)
	_, fromNode := call.(Freed)
	if alive || !m.heard.IsZero() && !fromNode {
		m.heard = m.now
		m.watchSilence()
	}
}

// watchSilence decides whether this engine is silent, and sets the timer.
func (m *Machine) watchSilence() {
	timeout := m.config.Limits.SilenceTimeout
	watched := timeout > 0 && !m.heard.IsZero()
	silent := watched && m.now.Sub(m.heard) >= timeout
	if watched && !silent {
		m.wakeBy(m.heard.Add(timeout))
	}
	if silent != slices.Contains(m.silent, m.self) {
		m.emit(&pairing.EngineSilent{Engine: m.self, Silent: silent})
		m.setSilent(m.silent, silent)
	}
}

// setSilent replaces the silent engines. The registry's word on this engine may be out of date, so self replaces that.
func (m *Machine) setSilent(engines []messages.Engine, self bool) {
	m.silent = slices.DeleteFunc(slices.Clone(engines), func(e messages.Engine) bool { return e == m.self })
	if self {
		m.silent = slices.Insert(m.silent, 0, m.self)
	}
	if cause := m.silence(m.self.Instance, m.self.Rank.DP); cause != nil {
		m.failSilent(cause, self)
	}
	for _, peer := range slices.Sorted(maps.Keys(m.ready)) {
		m.tellPair(m.ready[peer])
	}
	m.findAll()
}

// silence returns a cause that names a silent engine of a DP group, or nil.
func (m *Machine) silence(instance string, dp int) *messages.Cause {
	for _, e := range m.silent {
		if e.Instance == instance && e.Rank.DP == dp {
			return m.cause(messages.CauseKind_CAUSE_NO_PROGRESS,
				"engine %s is silent: its process has given no sign of life for its node's silence-timeout", e)
		}
	}
	return nil
}

// allSilent is like silence, but needs a silent engine in each DP group of an instance.
func (m *Machine) allSilent(instance string, groups int) (cause *messages.Cause) {
	for dp := range groups {
		if cause = m.silence(instance, dp); cause == nil {
			break
		}
	}
	return cause
}

// unlessVoted aborts a room only if it has not sent everything.
type unlessVoted struct{ transfer.Abort }

// failSilent fails the requests that still need a silent rank of this DP group. Once prefill has computed a request, a rank
// is needed only for the copies through its own ring.
func (m *Machine) failSilent(cause *messages.Cause, self bool) {
	for r := range m.Each {
		switch q := r.request; {
		case r.Outcome != nil:
		case q == nil || q.computed.IsZero():
			m.deliver(r, transfer.Abort{Cause: cause})
		case self && m.config.Ring:
			m.deliver(r, unlessVoted{transfer.Abort{Cause: cause}})
		}
	}
	for _, q := range slices.Collect(m.queue.Each) {
		m.abort(q, cause)
	}
	for _, id := range sortedIDs(m.expected.byRoom) {
		m.abandon(id, m.expected.byRoom[id].from, cause)
		m.endExpectation(id)
	}
}

// tellPair sends the state of a pair to a naming engine. A pair is not ready while one of its instances can serve no request.
func (m *Machine) tellPair(p Pair) {
	peer, _ := m.peerIn(p.Prefill, p.Decode)
	if with := m.Pairs[peer]; p.Ready && len(m.silent) > 0 {
		if cause := cmp.Or(m.allSilent(p.Prefill, with.Fit.Prefill().DP), m.allSilent(p.Decode, with.Fit.Decode().DP)); cause != nil {
			p = Pair{Prefill: p.Prefill, Decode: p.Decode, Reasons: []*messages.Reason{{Field: "silent", Text: cause.Text}}}
		}
	}
	m.emit(Tell{p})
}
