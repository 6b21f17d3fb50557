package sim

// namingMutations are mutations of the code that naming engines use. Pooled engines share some of it,
// such as drops and inquiries.
var namingMutations = []mutation{
	{
		name: "page-of-two", rule: "pages: a page is given to a room although another one may write it",
		edits: []edit{{"engine/pages.go", "if by := owner[page]; by != 0 {", "if by := owner[page]; by != 0 && by == h {"}},
	},
	{
		name: "slot-of-two", rule: "pages: a slot is given to a room although another one may write it",
		edits: []edit{{"engine/pages.go", "return tables, append(slices.Clone(tables), kv.PoolTable{Window: SlotsWindow, PageTable: kv.PageTable{Pages: []uint32{q.Slot}}}), nil", "return tables, tables, nil"}},
	},
	{
		name: "pages-not-trimmed", rule: "pages: a room is given every page that its engine names, not those that it needs",
		edits: []edit{{"engine/pages.go", "list := t.Pages[skip : skip+uint64(n)]", "list := t.Pages[skip*0:]"}},
	},
	{
		name: "quiet-with-failed", rule: "pages: Quiet is sent as soon as the room has failed",
		edits: []edit{{"engine/naming_kind.go", "if !q.ended || !q.released {", "q.released = q.released || q.ended\nif !q.ended || !q.released {"}},
	},
	{
		name: "pages-at-failure", rule: "pages: the pages of a failed room may be named again before it is quiet",
		edits: []edit{{"engine/naming_kind.go", "n.m.emit(Tell{Failed{q.handle, result.", "n.pages.give(q.owns)\nq.owns = nil\nn.m.emit(Tell{Failed{q.handle, result."}},
	},
	{
		name: "held-forgotten", rule: "pages: an engine that attaches again may name pages that its earlier rooms may write",
		edits: []edit{{"engine/machine.go", "n.inherit(c.Naming.Held)", "n.inherit(nil)"}},
	},
	{
		name: "number-of-open-room", rule: "rooms: the number of an open room may be used again",
		edits: []edit{{"engine/naming.go", "m.requests[id] != nil || m.numbers.used(m.now, number, limit) || m.spent(id)", "id.Attempt > 0 || m.numbers.used(m.now, number, limit)"}},
	},
	{
		name: "not-dropped", rule: "drops: prefill is not notified of requests that decode gives up",
		edits: []edit{{"engine/request.go", "if !m.prefill && cause != nil &&", "if false &&"}},
	},
	{
		name: "dropped-once", rule: "drops: a drop is not repeated",
		edits: []edit{{"engine/drops.go", "return !now.Before(p.until)", "return true"}},
	},
	{
		name: "unasked-not-dropped", rule: "drops: prefill is not notified of an abort that comes instead of Receive",
		edits: []edit{{"engine/naming.go", "n.m.abandon(messages.RoomID{Room: c.Room}, c.Prefill, cause)", "n.m.record(messages.RoomID{Room: c.Room}, replica{}, &messages.Outcome{Cause: cause})"}},
	},
	{
		name: "asked-once", rule: "finding: prefill is asked once whether it has a room",
		edits: []edit{{"engine/verdict.go", "\t\task(to, 0, pause)\n", "if q.askAt.IsZero() {\nask(to, 0, pause)\n}\n"}},
	},
	{
		name: "strange-address-is-nobody", rule: "finding: a request that names an unknown address finds no prefill",
		edits: []edit{{"engine/find.go", "\t\treturn at[0]\n\t}\n", "return at[0]\n}\nreturn from.Address\n"}},
	},
	{
		name: "first-rank-asked", rule: "finding: only the first DP rank of prefill is asked for a room",
		edits: []edit{{"engine/inquiry.go", "q.from.DP < 0 || q.from.DP == e.Rank.DP", "e.Rank.DP == 0"}},
	},
	{
		name: "no-look-limit", rule: "deadlines: decode looks for a request's prefill without a time limit",
		edits: []edit{{"engine/request.go", "\tm.queue.Add(q, deadline)", "if m.naming() {\ndeadline = deadline.Add(1000 * q.prompt.Limit)\n}\nm.queue.Add(q, deadline)"}},
	},
	{
		name: "stopped-in-silence", rule: "drops: a detached engine does not drop its queued requests",
		edits: []edit{{"engine/machine.go", "m.abort(q, cause)\n\t}\n\tfor r :=", "m.refuse(q, cause)\n\t}\n\tfor r :="}},
	},
	{
		name: "pages-gap", rule: "writing: prefill may leave out pages between those of two chunks",
		edits: []edit{{"engine/chunk.go", "if t.First < have.First || t.First > end {", "if t.First < have.First {\n\t\treturn nil\n\t}\n\tif t.First = min(t.First, end); t.First > end {"}},
	},
	{
		name: "windows-with-each", rule: "writing: every chunk must name the window's pages, not only the last",
		edits: []edit{{"engine/chunk.go", "Last: c.Last, WindowsLast: true,", "Last: c.Last,"}},
	},
	{
		name: "windows-of-last-chunk", rule: "writing: only the last chunk's tokens of a window are sent",
		edits: []edit{{"kv/plan.go", "\t\treturn 0, c.To\n", "\t\treturn c.From, c.To\n"}},
	},
	{
		name: "hash-not-compared", rule: "opening: a writer does not compare the hash of its prompt with decode's",
		edits: []edit{{"transfer/sender_own.go", "case hash != own:", "case hash != own && s.unpinned:"}},
	},
	{
		name: "optional-hash-dropped", rule: "opening: an engine that requires no hash drops the one that it gets",
		edits: []edit{{"engine/naming.go", `q.prompt.OptionalHash = "", q.prompt.Hash`, `q.prompt.OptionalHash = "", ""`}},
	},
	{
		name: "early-grant-not-compared", rule: "opening: a writer does not compare its prompt with a grant that came first",
		edits: []edit{{"transfer/sender_open.go", "\ts.comparePrompts()\n", ""}},
	},
	{
		name: "limit-goes-on", rule: "deadlines: prefill's limit does not restart at its last chunk",
		edits: []edit{{"transfer/sender_open.go", "\t\ts.beginAgain()\n", ""}},
	},
	{
		name: "engine-limit-ignored", rule: "deadlines: rooms ignore the limit that their engine gave",
		edits: []edit{{"transfer/limits.go", "\tl.Wait, l.Stall, l.Grace = limit, limit, limit\n", ""}},
	},
	{
		name: "late-caller-not-waited-for", rule: "deadlines: a room that a grant opened at prefill expires before decode's limit",
		edits: []edit{{"transfer/sender_own.go", "!s.announced && s.answerBy.at.Before(by)", "s.announced && s.answerBy.at.Before(by)"}},
	},
	{
		name: "excused-before-last", rule: "outcome: an excused writer is complete before its last chunk",
		edits: []edit{{"transfer/sender.go", "if s.announced && (!s.own || s.lastChunk()) {", "if s.announced {"}},
	},
	{
		name: "excuse-ends-with-room", rule: "opening: excuses are no longer repeated once the room has failed",
		edits: []edit{{"transfer/receiver_decide.go", "return k.topic == topicFailed || k.topic == topicExcused", "return k.topic == topicFailed"}},
	},
	{
		name: "excused-abort-is-complete", rule: "outcome: an excused writer completes although its caller gave up",
		edits: []edit{{"transfer/sender_end.go", "\t\t\tif s.own {\n\t\t\t\ts.leave(c)\n\t\t\t\treturn\n\t\t\t}\n", ""}},
	},
	{
		name: "value-of-anybody", rule: "outcome: the value is accepted from any writer",
		edits: []edit{
			{"transfer/sender_write.go", "if t.pair.Meta {\n\t\t\t\tdone.Value", "if s.own {\n\t\t\t\tdone.Value"},
			{"transfer/receiver_land.go", "if r.config.Own && w.value {", "if r.config.Own {"},
		},
	},
	{
		name: "value-not-sent", rule: "outcome: Done does not carry the value",
		edits: []edit{{"transfer/sender_write.go", "\t\t\t\tdone.Value = []byte(s.chunks[len(s.chunks)-1].Value)\n", ""}},
	},
	{
		name: "granted-twice", rule: "opening: a sender repeats Granted",
		edits: []edit{{"transfer/sender_own.go", "if s.granted || !s.announced", "if !s.announced"}},
	},
	{
		name: "number-is-handle", rule: "rooms: a room number that is in use counts as a repeated handle",
		edits: []edit{{"engine/naming.go", "other := n.m.handles[q.handle];", "other := n.m.requests[q.id];"}},
	},
	{
		name: "watch-ends-in-the-queue", rule: "late pages: a watch ends while its request still waits in prefill's queue",
		edits: []edit{{"engine/naming_kind.go", "n.follow(q, a.From)", "n.endWatch(q)"}},
	},
}
