package sim

// silenceMutations lists mistakes in the code for engines that give no sign of life.
var silenceMutations = []mutation{
	{
		name: "never-silent", rule: "silence: an engine never becomes silent",
		edits: []edit{{"engine/silence.go", "watched := timeout > 0 &&", "watched := timeout < 0 &&"}},
	},
	{
		name: "silent-early", rule: "silence: an engine is silent after half of the limit",
		edits: []edit{{"engine/silence.go", "timeout := m.config.Limits.SilenceTimeout", "timeout := m.config.Limits.SilenceTimeout / 2"}},
	},
	{
		name: "silent-without-alive", rule: "silence: an engine that has never given a sign of life becomes silent",
		edits: []edit{{"engine/silence.go", "if alive || !m.heard.IsZero() && !fromNode {", "if alive || !fromNode {"}},
	},
	{
		name: "silent-for-ever", rule: "silence: an engine stays silent when it runs again",
		edits: []edit{{"engine/silence.go", "if silent != slices.Contains(m.silent, m.self) {", "if silent && !slices.Contains(m.silent, m.self) {"}},
	},
	{
		name: "silence-not-published", rule: "silence: other nodes do not hear of a silent engine",
		edits: []edit{{"pairing/silence.go", "\t\tif c.silent {\n", "if false {\n"}},
	},
	{
		name: "silent-rooms-kept", rule: "silence: open rooms wait for a silent rank",
		edits: []edit{{"engine/silence.go", "\t\t\tm.deliver(r, transfer.Abort{Cause: cause})\n", ""}},
	},
	{
		name: "silent-ring-kept", rule: "silence: a computed room waits for the copies of a silent rank",
		edits: []edit{{"engine/silence.go", "case self && m.config.Ring:", "case false:"}},
	},
	{
		name: "silent-fails-computed", rule: "silence: a computed room fails although its node can send it alone",
		edits: []edit{{"engine/silence.go", "case self && m.config.Ring:", "case self:"}},
	},
	{
		name: "silent-takes-grants", rule: "silence: a silent prefill engine accepts the grants of new rooms",
		edits: []edit{{"engine/message.go", "cause != nil && r.request == nil {", "cause != nil && false {"}},
	},
	{
		name: "silent-group-admits", rule: "silence: the other ranks of a silent one accept new requests",
		edits: []edit{{"engine/naming.go", "cmp.Or(refusal, n.m.silence(n.m.self.Instance, n.m.self.Rank.DP))", "refusal"}},
	},
	{
		name: "silent-prefill-searched", rule: "silence: a request looks for its prefill although all instances are silent",
		edits: []edit{{"engine/verdict.go", "if len(m.silent) == 0 || q.room", "if len(m.silent) >= 0 || q.room"}},
	},
	{
		name: "silent-still-expects", rule: "silence: a silent decode engine goes on expecting its queued requests",
		edits: []edit{{"engine/silence.go", "\t\tm.abandon(id, m.expected.byRoom[id].from, cause)\n", ""}},
	},
}
