package sim

// outboxMutations lists mistakes on the way through an outbox.
var outboxMutations = []mutation{
	{
		name: "part-waits-for-mapping", rule: "outbox: a part that could go through the host waits for a mapping",
		edits: []edit{{"engine/ring/sender_pages.go", "case p.flow.barred:", "case o != nil || p.flow.barred:"}},
	},
	{
		name: "outbox-slot-without-mapping", rule: "outbox: a part takes a slot before the receiver has mapped the outbox",
		edits: []edit{{"engine/ring/sender_pages.go", "o != nil && bytes.Equal(slot.GetMapped(), o.made.GetName()):", "o != nil && bytes.Equal(nil, nil):"}},
	},
	{
		name: "outbox-slot-offset-unchecked", rule: "outbox: a slot's offset is not checked against the mapped size",
		edits: []edit{{"engine/ring/outboxes_mapped.go", "f.GetTwin() > size || end > size-f.GetTwin() {", "size == 0 {"}},
	},
	{
		name: "outbox-slot-free-when-told", rule: "outbox: a slot is freed when it is told, as a slot of the host is",
		edits: []edit{{"engine/ring/sender_part.go", "\tif p.ring != nil {\n\t\tp.ring.release(&p.ours)\n", "if p.ring != nil {\ntx.releaseOurs(p)\n"}},
	},
	{
		name: "outbox-slot-free-after-error", rule: "outbox: a slot is freed when its part has failed",
		edits: []edit{{"engine/ring/sender_part.go", "tx.outboxes.recall(p.outboxSlot)", "p.outboxSlot.release()"}},
	},
	{
		name: "outbox-slot-never-recalled", rule: "outbox: the slot of a failed part stays taken",
		edits: []edit{{"engine/ring/sender_part.go", "tx.outboxes.recall(p.outboxSlot)", "_ = p"}},
	},
	{
		name: "recall-before-scatter", rule: "outbox: a recall is answered while the part's scatter is open",
		edits: []edit{{"engine/ring/outboxes_mapped.go", "\t\tin.recalled = true\n\t\treturn\n", ""}, {"engine/ring/outboxes_mapped.go", "&& in.ordered }); in != nil {", "&& in.ordered }); in == nil {"}},
	},
	{
		name: "recall-for-detached-engine", rule: "outbox: a recall is answered for an engine that is detached, and may still scatter",
		edits: []edit{{"engine/ring/outboxes_mapped.go", "k != nil && ms.ringOf(e) != nil {", "k != nil {"}},
	},
	{
		name: "lost-outbox-slots-reused", rule: "outbox: the slots of a lost engine are reused",
		edits: []edit{{"engine/ring/outboxes.go", "before := len(o.taken)\n", "for _, t := range slices.Clone(o.taken) {\nif t.to == lost && !t.recallAt.IsZero() {\nt.release()\n}\n}\nbefore := len(o.taken)\n"}},
	},
	{
		name: "kept-outbox-replaced", rule: "outbox: an outbox that the driver cannot free is replaced",
		edits: []edit{{"engine/ring/outboxes.go", "case !o.made.GetKept():", "case true:"}},
	},
	{
		name: "outbox-slot-without-ask", rule: "outbox: RingFilled alone begins a part, so that a repeated one is scattered again",
		edits: []edit{{"engine/ring/receiver.go", "\tcase g.failed != nil, in == nil && r.GetFilled() != nil:\n", `case g.failed == nil && in == nil && inOutbox(r.GetFilled()):
			in = &inlet{grant: g, link: k, part: r.GetPart(), ring: g.ring}
			in.mapping = find(rx.mappings.all, func(x *mapping) bool { return x.pair == pair{g.From, g.To} && !x.retired })
			g.inlets, rx.inlets = append(g.inlets, in), append(rx.inlets, in)
			in.content = pagesInlet{in, rx}
			in.content.onFilled(r.GetFilled())
		case g.failed != nil, in == nil && r.GetFilled() != nil:
		`}},
	},
	{
		name: "unmap-before-scatter", rule: "outbox: decode unmaps an outbox while a scatter from it is open",
		edits: []edit{{"engine/ring/outboxes_mapped.go", "(!in.ended || in.ordered)", "!in.ended"}},
	},
	{
		name: "unmap-before-gather", rule: "outbox: prefill lets go of an outbox while a gather into it is open",
		edits: []edit{{"engine/ring/outboxes.go", "!o.retired || ob.hasOrders(o.id) {", "!o.retired {"}},
	},
	{
		name: "lost-outbox-kept", rule: "outbox: decode keeps the outbox of a lost engine",
		edits: []edit{{"engine/ring/machine.go", "return x.from == e }", "return false }"}},
	},
	{
		name: "outbox-without-link", rule: "outbox: GPUs without a link between them are tried",
		edits: []edit{{"pairing/paths/links.go", "return bytes.Equal(id, to.GetId())", "return bytes.Equal(id, id)"}},
	},
	{
		name: "outbox-unverified", rule: "outbox: an engine whose rooms are unchecked has an outbox",
		edits: []edit{{"pairing/paths/links.go", "\tcase m.WhyUnchecked() != \"\":\n", ""}},
	},
	{
		name: "host-outbox-for-any-link", rule: "outbox: engines of different hosts get an outbox in host memory",
		edits: []edit{{"engine/ring/outboxes.go", "provider == paths.SameHost && paths.WhyCopied(", "paths.WhyCopied("}},
	},
	{
		name: "host-outbox-unasked", rule: "outbox: prefill makes an outbox in host memory for a decode engine that maps none",
		edits: []edit{{"pairing/paths/paths.go", "case !target.HostOutbox:", "case false:"}},
	},
	{
		name: "refused-mapping-fails-room", rule: "outbox: a write that has waited for a refused mapping does not go direct",
		edits: []edit{{"engine/ring/outboxes.go", "if f.uncut != bytesIn(f.queue) ||", "if true ||"}},
	},
}
