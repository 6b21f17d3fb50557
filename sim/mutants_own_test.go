package sim

// ownMutants are faults of what decides for engines that name their own pages
// (internal/engine), and of what rooms do for them alone (transfer, kv).
var ownMutants = []mutant{
	{
		name: "page-of-two", rule: "pages: a page is given to a room although another one may write it",
		edits: []edit{{"internal/engine/pages.go", "if by := owner[page]; by != 0 {", "if by := owner[page]; by != 0 && by == h {"}},
	},
	{
		name: "page-named-twice", rule: "pages: a room may name a page twice",
		why:   "the plan of a room refuses such pages too",
		edits: []edit{{"internal/engine/pages.go", "if by := owner[page]; by != 0 {", "if by := owner[page]; by != 0 && by != h {"}},
	},
	{
		name: "slot-of-two", rule: "pages: a slot is given to a room although another one may write it",
		edits: []edit{{"internal/engine/pages.go", "return tables, append(slices.Clone(tables), kv.PoolTable{Window: SlotsWindow, PageTable: kv.PageTable{Pages: []uint32{q.Slot}}}), nil", "return tables, tables, nil"}},
	},
	{
		name: "pages-not-trimmed", rule: "pages: a room is given every page that its engine names, not those that it needs",
		edits: []edit{{"internal/engine/pages.go", "list := t.Pages[skip : skip+uint64(n)]", "list := t.Pages[skip*0:]"}},
	},
	{
		name: "quiet-with-failed", rule: "pages: the engine is told quiet as soon as the room has failed",
		edits: []edit{{"internal/engine/machine.go", "if !r.ended || !r.quiet {", "if !r.ended {"}},
	},
	{
		name: "pages-at-failure", rule: "pages: the pages of a failed room may be named again before it is quiet",
		why:   "an engine names them again when it has heard quiet",
		edits: []edit{{"internal/engine/machine.go", "\tr.ended, r.failed = true, true\n", "\tr.ended, r.failed = true, true\n\tm.pages.give(r.holds)\n\tr.holds = nil\n"}},
	},
	{
		name: "held-forgotten", rule: "pages: an engine that attaches again may name pages that its earlier rooms may write",
		edits: []edit{{"internal/engine/machine.go", "for _, h := range c.Held {", "for _, h := range c.Held[:0] {"}},
	},
	{
		name: "number-again", rule: "rooms: a room number may be used again when its room has ended",
		why:   "the engine's record of how the room ended refuses it too, as long as there is one",
		edits: []edit{{"internal/engine/machine.go", "return m.byNumber[number] != nil || m.numbers.used(m.now, number, limit)", "return m.byNumber[number] != nil"}},
	},
	{
		name: "number-of-open-room", rule: "rooms: the number of a room that is open longer than its limit may be used again",
		edits: []edit{{"internal/engine/machine.go", "return m.byNumber[number] != nil || m.numbers.used(m.now, number, limit)", "return m.numbers.used(m.now, number, limit)"}},
	},
	{
		name: "not-dropped", rule: "drops: prefill does not hear what decode drops before a grant",
		edits: []edit{{"internal/engine/receive.go", "\t\tengines = append(engines, p.engines...)\n", "\t\tengines = append(engines, p.engines[:0]...)\n"}},
	},
	{
		name: "dropped-once", rule: "drops: prefill is told once of what decode drops",
		edits: []edit{{"internal/engine/drops.go", "\t\tif !now.Before(x.until) {", "\t\tif x.pause > dropFirst {"}},
	},
	{
		name: "unasked-not-dropped", rule: "drops: prefill does not hear that decode will not ask for a room at all",
		edits: []edit{{"internal/engine/machine.go", "\t\t\tm.drop(a.Room, a.Prefill, cause)\n", ""}},
	},
	{
		name: "asked-once", rule: "finding: prefill is asked once whether it has a room",
		edits: []edit{{"internal/engine/receive.go", "again := m.askAt.IsZero() || !m.now.Before(m.askAt)", "again := false"}},
	},
	{
		name: "strange-address-is-nobody", rule: "finding: a request that names an address which no engine has fails",
		edits: []edit{{"internal/engine/receive.go", "\t\t\t\treturn []*prefill{p}\n\t\t\t}\n\t\t}\n\t}\n\treturn all", "\t\t\t\treturn []*prefill{p}\n\t\t\t}\n\t\t}\n\t\treturn nil\n\t}\n\treturn all"}},
	},
	{
		name: "first-rank-asked", rule: "finding: only the first DP rank of prefill is asked for a room",
		edits: []edit{{"internal/engine/receive.go", "(r.from.DP < 0 || r.from.DP == k.DP)", "k.DP == 0"}},
	},
	{
		name: "no-look-limit", rule: "deadlines: prefill is looked for without a limit",
		edits: []edit{{"internal/engine/receive.go", "\tr.lookUntil = m.now.Add(q.Limit)\n", "\tr.lookUntil = m.now.Add(1000 * q.Limit)\n"}},
	},
	{
		name: "stopped-in-silence", rule: "drops: prefill does not hear of the rooms that an engine looked for when it was detached",
		edits: []edit{{"internal/engine/machine.go", "\t\tm.giveUp(r, ev.Cause)\n", "\t\tdelete(m.looking, r.number)\n"}},
	},
	{
		name: "pages-gap", rule: "writing: prefill may leave out pages between those of two chunks",
		edits: []edit{{"internal/engine/send.go", "if t.First < have.First || t.First > end {", "if t.First < have.First {\n\t\treturn nil\n\t}\n\tif t.First = min(t.First, end); t.First > end {"}},
	},
	{
		name: "value-of-any-size", rule: "writing: what travels by value may have another size than the engine said",
		why:   "the receiver looks at its size too",
		edits: []edit{{"internal/engine/send.go", "len(c.Value) != m.config.ValueBytes:", "len(c.Value) > 1<<20:"}},
	},
	{
		name: "windows-with-each", rule: "writing: the pages of windows are wanted with each chunk, and not with the last alone",
		edits: []edit{{"internal/engine/send.go", "Last: c.Last, WindowsLast: true,", "Last: c.Last,"}},
	},
	{
		name: "windows-of-last-chunk", rule: "writing: of windows only the tokens of the last chunk go with it",
		edits: []edit{{"kv/plan.go", "\t\treturn 0, c.To\n", "\t\treturn c.From, c.To\n"}},
	},
	{
		name: "length-not-compared", rule: "opening: a writer does not compare the length of its prompt with decode's",
		why:   "the last chunk has to end where decode's prompt does",
		edits: []edit{{"transfer/sender_own.go", "case length != s.prompt.Length:", "case length != s.prompt.Length && s.unpinned:"}},
	},
	{
		name: "hash-not-compared", rule: "opening: a writer does not compare the hash of its prompt with decode's",
		edits: []edit{{"transfer/sender_own.go", "case hash != s.prompt.Hash:", "case hash != s.prompt.Hash && s.unpinned:"}},
	},
	{
		name: "early-grant-not-compared", rule: "opening: a writer does not compare its prompt with a grant that came first",
		edits: []edit{{"transfer/sender_open.go", "\ts.comparePrompts()\n", ""}},
	},
	{
		name: "limit-goes-on", rule: "deadlines: prefill's limit does not begin again at its last chunk",
		edits: []edit{{"transfer/sender_open.go", "\t\ts.beginAgain()\n", ""}},
	},
	{
		name: "engine-limit-ignored", rule: "deadlines: rooms have the limits of this program, not the one that their engine gave",
		edits: []edit{{"transfer/limits.go", "\tl.Wait, l.Stall, l.Grace = limit, limit, limit\n", ""}},
	},
	{
		name: "late-caller-not-waited-for", rule: "deadlines: a room that a grant has opened at prefill does not wait for as long as decode does",
		edits: []edit{{"transfer/sender_own.go", "s.own && !s.announced && s.answerBy.at.Before(by)", "s.own && s.announced && s.answerBy.at.Before(by)"}},
	},
	{
		name: "excused-before-last", rule: "outcome: an excused writer is complete before its last chunk",
		edits: []edit{{"transfer/sender.go", "if s.announced && (!s.own || s.lastChunk()) {", "if s.announced {"}},
	},
	{
		name: "excuse-ends-with-room", rule: "opening: a writer is not told any more that it is excused when the room has failed",
		edits: []edit{{"transfer/receiver_decide.go", "return k.topic == topicFailed || k.topic == topicExcused", "return k.topic == topicFailed"}},
	},
	{
		name: "excused-abort-is-complete", rule: "outcome: an excused writer whose caller gives up hears complete",
		edits: []edit{{"transfer/sender_end.go", "\t\t\tif s.own {\n\t\t\t\ts.leave(c)\n\t\t\t\treturn\n\t\t\t}\n", ""}},
	},
	{
		name: "value-of-anybody", rule: "outcome: what travels by value is taken from any writer",
		edits: []edit{
			{"transfer/sender_write.go", "if t.pair.Meta {\n\t\t\t\tdone.Value", "if s.own {\n\t\t\t\tdone.Value"},
			{"transfer/receiver_land.go", "if r.config.Own && w.value {", "if r.config.Own {"},
		},
	},
	{
		name: "value-not-sent", rule: "outcome: what travels by value does not go with done",
		edits: []edit{{"transfer/sender_write.go", "\t\t\t\tdone.Value = []byte(s.chunks[len(s.chunks)-1].Value)\n", ""}},
	},
	{
		name: "granted-by-one", rule: "opening: the engine is told granted when one of several receivers has granted",
		why:   "what prefill computes early waits for the other grants: it costs pages",
		edits: []edit{{"transfer/sender_own.go", "len(s.unanswered()) > 0 {", "len(s.unanswered()) == len(s.targets) {"}},
	},
}
