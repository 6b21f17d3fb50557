package sim

// idleMutations are mutations of the code that opens links on demand and lets them go idle.
var idleMutations = []mutation{
	{
		name: "idle-as-room-begins", rule: "idle links: a link goes idle although a room has begun since its offer",
		edits: []edit{{"pairing/link_idle.go", "if l.needed() || l.pending != nil {", "if l.pending != nil {"}},
	},
	{
		name: "idle-survives-restart", rule: "idle links: an idle link stays in use after its peer has restarted",
		edits: []edit{{"pairing/link.go", "\tcase GossipDown:\n", "\tcase GossipDown:\n\t\tif l.phase == idle && l.greeted {\n\t\t\tbreak\n\t\t}\n"}},
	},
	{
		name: "idle-ignores-hello", rule: "idle links: an idle link ignores the hello of a peer that has forgotten it",
		edits: []edit{{"pairing/link_hello.go", "\tl.pending = h\n", "\tif l.phase == idle && l.greeted && h.GetNumberSeen() == 0 {\n\t\treturn\n\t}\n\tl.pending = h\n"}},
	},
	{
		name: "idle-without-fence", rule: "idle links: the session of an idle link is not fenced",
		edits: []edit{{"pairing/link_idle.go", "\t\tl.fence(l.gen)\n", ""}},
	},
	{
		name: "never-idle", rule: "idle links: a link that a room has used stays up",
		edits: []edit{{"pairing/link_idle.go", "\tl.usedAt = time.Time{}\n", ""}},
	},
	{
		name: "wake-backs-off", rule: "idle links: a wake-up waits like a redial",
		edits: []edit{{"pairing/link_idle.go", "l.phase, l.redialAt = waiting, l.now", "l.phase, l.redialAt = waiting, l.now.Add(2*l.c.Limits.RedialMin)"}},
	},
	{
		name: "engines-not-polled", rule: "idle links: a link goes idle without asking the engines whether an open room still needs it",
		edits: []edit{{"pairing/link_idle.go", "\t\tl.emit(Unused{})\n", ""}},
	},
	{
		name: "receivers-not-watched", rule: "idle links: a room does not wake the links to its other receivers",
		edits: []edit{{"engine/router_link.go", "\tt.watchReceivers(s, p)\n", ""}},
	},
	{
		name: "link-to-same-role", rule: "idle links: different decode instances connect",
		edits: []edit{{"pairing/contact.go", "return listed.Prefill ||", "return listed.Prefill || listed.Decode ||"}},
	},
	{
		name: "no-link-to-siblings", rule: "idle links: the ranks of a decode instance do not connect",
		edits: []edit{{"pairing/contact.go", "return listed.Prefill || mayHave(listed, c.Engine.Instance)", "return listed.Prefill"}},
	},
	{
		name: "request-ignored", rule: "idle links: a node does not answer a peer that gossip has not listed",
		edits: []edit{{"pairing/contact.go", "\t\td.inbound.queue = append(d.inbound.queue, n)\n", ""}},
	},
	{
		name: "permit-leak", rule: "idle links: a lost node keeps its handshake permit",
		edits: []edit{{"pairing/remote.go", "\tn.returnPermit()\n", ""}},
	},
	{
		name: "outdated-catalog-kept", rule: "idle links: a catalog that disagrees with gossip is not fetched again",
		edits: []edit{
			{"pairing/contact.go", "if n.checkAt.IsZero() && n.outdated() {", "if false {"},
			{"pairing/contact.go", "return n.returned || d.awaits(n) ||", "return d.awaits(n) ||"},
		},
	},
	{
		name: "reports-not-repeated", rule: "idle links: a node that has forgotten an idle peer does not get its readiness reports again",
		edits: []edit{{"pairing/catalog.go", "\t\tn.repeatReports()\n", ""}},
	},
	{
		name: "grants-not-repeated", rule: "messages: acknowledged grants are not repeated on a new generation",
		edits: []edit{{"transfer/receiver.go", "\t\tr.repeatGrants(ev.Engines)\n", ""}},
	},
}
