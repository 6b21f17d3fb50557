package sim

// ringMutations lists mistakes in engine/ring.
var ringMutations = []mutation{
	{
		name: "scatter-before-arrival", rule: "ring: a part is scattered on its sender's word, before it is visible in its slot",
		edits: []edit{{"engine/ring/receiver.go", "in.filled == nil || !in.arrived() {", "in.filled == nil {"}},
	},
	{
		name: "slot-free-while-open", rule: "ring: a slot is reused while a peer may still write it",
		edits: []edit{{"engine/ring/receiver.go", "!in.open && !in.ordered {", "!in.ordered {"}},
	},
	{
		name: "slot-free-before-scatter", rule: "ring: a slot is reused before its scatter is answered",
		edits: []edit{{"engine/ring/receiver.go", "!in.open && !in.ordered {", "!in.open {"}},
	},
	{
		name: "slot-free-before-gather", rule: "ring: a slot is reused before its gather is answered",
		edits: []edit{{"engine/ring/sender_part.go", "p.ring != nil && p.state != gathering {", "p.ring != nil {"}},
	},
	{
		name: "gather-slot-leaked", rule: "ring: the slot of a gather that outlives its room is never freed",
		edits: []edit{{"engine/ring/sender_pages.go", "case p.state == ended:\n\t\t\ttx.releaseOurs(p)", "case p.state == ended:"}},
	},
	{
		name: "failed-gather-moved", rule: "ring: a part whose gather has failed is sent",
		edits: []edit{{"engine/ring/sender_pages.go", "\t\tcase err != nil:\n", "case false:\n"}},
	},
	{
		name: "failed-scatter-arrives", rule: "ring: a part whose scatter has failed counts as arrived",
		edits: []edit{{"engine/ring/receiver_pages.go", "\t\tcase err != nil:\n", "case false:\n"}},
	},
	{
		name: "revoke-keeps-parts", rule: "ring: orders are given under a revoked grant",
		edits: []edit{{"engine/ring/receiver.go", "\t\trx.failGrant(g, errClosed)\n", ""}},
	},
	{
		name: "quiesce-keeps-parts", rule: "ring: orders are given for a quiesced room",
		edits: []edit{{"engine/ring/sender.go", "tx.endFlow(f, rdma.Refused, errQuiesced)", "_ = f"}},
	},
	{
		name: "direct-without-test", rule: "direct: a write passes the rings by before a test write has arrived",
		edits: []edit{{"engine/ring/sender_choice.go", "case k.passed[of]:", "case true:"}},
	},
	{
		name: "test-write-only-at-first", rule: "direct: later generations are not tested",
		edits: []edit{{"engine/ring/sender_choice.go", "case k.passed[of]:", "case k.passed[of] || k.generation.Number > 2:"}},
	},
	{
		name: "test-write-not-compared", rule: "direct: any test write that arrives counts as intact",
		edits: []edit{{"engine/ring/receiver_test_write.go", "bytes.Equal(ev.Bytes, in.filled.GetProbe())", "bytes.Equal(nil, nil)"}},
	},
	{
		name: "test-write-not-fetched", rule: "direct: a test write is compared before it is gathered from its device",
		edits: []edit{{"engine/ring/receiver_test_write.go", "if in.ring.scratch {", "if true {"}},
	},
	{
		name: "verdict-not-kept", rule: "direct: a lost verdict on a test write is not repeated",
		edits: []edit{{"engine/ring/receiver.go", "rx.emit(Send{k.node, g.verdict})", ""}},
	},
	{
		name: "refused-direct-write-lost", rule: "direct: a write that the provider cannot bring to the device does not take the ring",
		edits: []edit{{"engine/ring/sender_choice.go", "tx.queue(p, ev.Arrivals...)", "tx.refuseBarred(k, p, why)"}},
	},
	{
		name: "ring-never-repeats", rule: "ring: a lost message is not repeated",
		edits: []edit{{"engine/ring/sender_part.go", "\tdefault:\n\t\ttx.repeat(p)\n", "default:\n"}},
	},
	{
		name: "arrivals-counted-for-each-write", rule: "ring: each write of a part claims the part's arrivals",
		edits: []edit{{"engine/ring/sender_part.go", "if i > 0 {", "if i < 0 {"}},
	},
}
