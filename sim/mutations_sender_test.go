package sim

// senderMutations are mutations of transfer.Sender and of the code that it shares with Receiver.
var senderMutations = []mutation{
	{
		name: "repost-without-fence", rule: "writing: a write with an unknown outcome is posted again without a fence",
		edits: []edit{{"transfer/sender_write.go", " || s.fencedBelow[w.target.receiver] <= w.generation.Number {", " {"}},
	},
	{
		name: "partial-not-counted", rule: "outcome: Done omits the arrivals of writes with an unknown outcome",
		edits: []edit{{"transfer/sender_write.go", "addCapped(counts[i].arrivals, countOf(t.partial, counts[i].stripe))", "addCapped(counts[i].arrivals, 0)"}},
	},
	{
		name: "unknown-is-landed", rule: "writing: a write with an unknown outcome counts as landed",
		edits: []edit{
			{"transfer/sender_write.go", "case rdma.Landed:", "case rdma.Landed, rdma.Unknown:"},
			{"transfer/sender_write.go", "\tcase rdma.Unknown:\n\t\tt.unknown = addGeneration(t.unknown, ev.Generation)\n\t\tfor _, a", "\tcase 0:\n\t\tfor _, a"},
		},
	},
	{
		name: "window-leak-machine", rule: "writing: a completed write keeps its place in the sender's window",
		edits: []edit{{"transfer/sender_write.go", "\tdelete(s.flying, id)\n", ""}},
	},
	{
		name: "done-before-landed", rule: "outcome: Done is sent when all writes are posted, before they have landed",
		edits: []edit{{"transfer/sender_write.go", "t.next == len(s.chunks) && t.landed == len(t.writes)", "t.next == len(s.chunks) && len(t.todo) == 0"}},
	},
	{
		name: "done-before-last", rule: "outcome: Done is sent before the last chunk",
		edits: []edit{{"transfer/sender_write.go", "return s.lastChunk() && t.next == len(s.chunks)", "return len(s.chunks) > 0 && t.next == len(s.chunks)"}},
	},
	{
		name: "chunk-gap", rule: "writing: a gap between chunks is accepted",
		with: "bytes-not-compared", why: "the receiver compares the bytes that were written with its grant",
		edits: []edit{{"transfer/sender_open.go", "case c.From != before.To:", "case c.From < before.To:"}},
	},
	{
		name: "chunk-start", rule: "writing: a first chunk beyond the prefix is accepted",
		with: "bytes-not-compared", why: "the receiver compares the bytes that were written with its grant",
		edits: []edit{{"transfer/sender_open.go", "case first.From > t.prefix:", "case first.From > t.length:"}},
	},
	{
		name: "unknown-is-quiet", rule: "draining: Quiet omits the generations of writes with an unknown outcome",
		edits: []edit{{"transfer/sender_end.go", "&messages.Quiet{Unknown: wireGenerations(t.unknown)}", "&messages.Quiet{}"}},
	},
	{
		name: "drained-queue-is-quiet", rule: "draining: Quiet is sent while writes are in flight",
		edits: []edit{{"transfer/sender_end.go", "if !s.posted && !s.summed {", "if len(s.targets) >= 0 {"}},
	},
	{
		name: "unknown-not-kept", rule: "draining: a sender forgets the generation of a write with an unknown outcome",
		edits: []edit{{"transfer/sender_write.go", "\t\tt.unknown = addGeneration(t.unknown, ev.Generation)\n", ""}},
	},
	{
		name: "quiet-once", rule: "messages: Quiet is not repeated",
		with: "no-drain-limit", why: "open grants are fenced when the drain limit expires",
		edits: []edit{{"transfer/sender_end.go", "s.repeat(t.receiver, topicQuiet, rdma.GrantID{}, &messages.Quiet{Unknown: wireGenerations(t.unknown)})", "s.send(t.receiver, &messages.Quiet{Unknown: wireGenerations(t.unknown)})"}},
	},
	{
		name: "quiet-not-sent", rule: "draining: Quiet is never sent",
		edits: []edit{{"transfer/sender_end.go", "\t\tif t.grantSeen {", "\t\tif t.grantSeen && t.receiver == (messages.Engine{}) {"}},
	},
	{
		name: "unpin-at-vote", rule: "draining: sources are unpinned at the last Done, before the outcome",
		edits: []edit{{"transfer/sender_write.go", "\t\ts.move(SenderVoted)\n", "\t\ts.move(SenderVoted)\n\t\ts.unpin()\n"}},
	},
	{
		name: "unpin-at-done", rule: "draining: sources are unpinned at the first Done",
		edits: []edit{{"transfer/sender_write.go", "\t\t\tt.done = true\n", "\t\t\tt.done = true\n\t\t\ts.unpin()\n"}},
	},
	{
		name: "unpin-at-failure", rule: "draining: sources are unpinned when the room fails, before its writes have ended",
		edits: []edit{{"transfer/sender_end.go", "\ts.localBy.set(s.now.Add(s.limits.Local))\n\ts.emit(Quiesce{})\n}\n\n// quiesceAgain", "\ts.localBy.set(s.now.Add(s.limits.Local))\n\ts.unpin()\n\ts.emit(Quiesce{})\n}\n\n// quiesceAgain"}},
	},
	{
		name: "voted-writer-fails", rule: "outcome: a writer that has voted fails by itself",
		edits: []edit{{"transfer/sender_end.go", "\tcase SenderVoted:\n\t\tif s.forwarded == nil {", "\tcase SenderVoted:\n\tcase SenderClosed:\n\t\tif s.forwarded == nil {"}},
	},
	{
		name: "voted-writer-silent", rule: "outcome: a writer that has voted does not forward its failure to the decider",
		edits: []edit{{"transfer/sender_end.go", "\t\t\ts.repeat(s.decider(), topicFailed, rdma.GrantID{}, &messages.Failed{Cause: c, Voted: true})\n", ""}},
	},
	{
		name: "writer-guesses", rule: "outcome: a writer that loses the decider after voting reports failed, not unknown",
		edits: []edit{{"transfer/sender_end.go", "s.end(s.unknown(\"the decider %s was lost after this side's vote: %s\", ev.Engine, cause.GetText()))", "s.end(&messages.Outcome{Cause: cause})"}},
	},
	{
		name: "writer-guesses-in-time", rule: "outcome: a writer whose vote times out reports failed, not unknown",
		edits: []edit{{"transfer/sender.go", "s.end(s.unknown(\"the decider %s sent no outcome within the limit after this side's vote\", s.decider()))", "s.end(&messages.Outcome{Cause: s.causeOf(messages.CauseKind_CAUSE_EXPIRED, \"no word\")})"}},
	},
	{
		name: "writer-hopes", rule: "outcome: a writer that loses the decider after voting reports complete, not unknown",
		edits: []edit{{"transfer/sender_end.go", "s.end(s.unknown(\"the decider %s was lost after this side's vote: %s\", ev.Engine, cause.GetText()))", "s.end(&messages.Outcome{Complete: true})"}},
	},
	{
		name: "grant-part-alone", rule: "opening: one part of a grant counts as the whole grant",
		edits: []edit{{"transfer/sender_grant.go", "case t.got == len(t.parts):", "case t.got > 0:"}},
	},
	{
		name: "excuse-forgotten", rule: "opening: a writer acknowledges that it is excused, and forgets it",
		edits: []edit{{"transfer/sender_grant.go", "\t\tt.state = excused\n", ""}},
	},
	{
		name: "missing-keeps-vote", rule: "outcome: a writer keeps its vote although arrivals are missing",
		why:   "the room times out and is retried; TestAllInterleavings finds it",
		edits: []edit{{"transfer/sender_write.go", "\tif s.state == SenderVoted {\n\t\ts.absoluteBy.set", "\tif s.state == SenderClosed {\n\t\ts.absoluteBy.set"}},
	},
	{
		name: "done-once", rule: "messages: Done is not repeated",
		edits: []edit{{"transfer/sender_write.go", "s.repeat(t.receiver, topicDone, t.grant, done)", "s.send(t.receiver, done)"}},
	},
	{
		name: "new-generation-ignored", rule: "actors: on a new generation nothing is posted again",
		edits: []edit{{"transfer/sender_write.go", "ended := w.state == writeUnknown ||", "ended := false &&"}},
	},
	{
		name: "receiver-death-ignored", rule: "draining: a writer does not fail when a receiver dies",
		edits: []edit{{"transfer/sender_end.go", "\ts.box.lost(ev.Engine)\n\tif !s.isReceiver(ev.Engine) {", "\ts.box.lost(ev.Engine)\n\tif s.state >= 0 {"}},
	},
	{
		name: "outcome-not-recorded", rule: "outcome: the engine does not record an outcome",
		edits: []edit{{"transfer/party.go", "\tp.emit(Record{Outcome: o})\n", ""}},
	},
	{
		name: "record-not-answered", rule: "outcome: for a room that is gone, the decider's engine does not answer a vote",
		edits: []edit{{"transfer/answer.go", "\t\treturn record\n", "\t\treturn nil\n"}},
	},
	{
		name: "gone-room-grants", rule: "messages: a grant for a room that is gone is acknowledged as if it were served",
		edits: []edit{{"transfer/answer.go", "return &messages.GrantAck{Id: b.GetId(), Refused: refusal(id, record)}", "return &messages.GrantAck{Id: b.GetId()}"}},
	},

	// These mutations remove a deadline.
	{
		name: "no-answer-limit", rule: "deadlines: a writer waits for grants without a limit",
		edits: []edit{
			{"transfer/sender.go", "at := earliest(s.deadlines(), s.absoluteBy.at, s.answerBy.at, s.chunkBy.at, s.standstillBy.at)", "s.answerBy.clear()\n\tat := earliest(s.deadlines(), s.absoluteBy.at, s.chunkBy.at, s.standstillBy.at)"},
		},
	},
	{
		name: "no-chunk-limit", rule: "deadlines: a writer that was granted waits for its caller without a limit",
		edits: []edit{
			{"transfer/sender.go", "at := earliest(s.deadlines(), s.absoluteBy.at, s.answerBy.at, s.chunkBy.at, s.standstillBy.at)", "s.chunkBy.clear()\n\tat := earliest(s.deadlines(), s.absoluteBy.at, s.answerBy.at, s.standstillBy.at)"},
		},
	},
	{
		name: "no-absolute-limit", rule: "deadlines: writing has no absolute limit, on either side",
		edits: []edit{{"transfer/party.go", "return earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())", "if p.absoluteBy.isSet() {\n\t\tp.absoluteBy.set(p.absoluteBy.at.Add(time.Hour))\n\t}\n\treturn earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())"}},
	},
	{
		name: "no-vote-limit", rule: "deadlines: a vote waits for the outcome without a limit, on either side",
		edits: []edit{{"transfer/party.go", "return earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())", "p.voteBy.clear()\n\treturn earliest(p.outcomeBy.at, p.localBy.at, p.lingerBy.at, p.absoluteBy.at, p.box.next(), p.now.Add(time.Minute))"}},
	},
	{
		name: "no-word-limit", rule: "deadlines: a failed room waits for the decider's outcome without a limit",
		edits: []edit{{"transfer/party.go", "return earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())", "if p.outcomeBy.isSet() {\n\t\tp.outcomeBy.set(p.now.Add(time.Hour))\n\t}\n\treturn earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())"}},
	},
	{
		name: "no-linger-limit", rule: "deadlines: an ended room repeats its messages without a limit",
		edits: []edit{{"transfer/party.go", "return earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())", "if p.lingerBy.isSet() {\n\t\tp.lingerBy.set(p.now.Add(time.Hour))\n\t}\n\treturn earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())"}},
	},
	{
		name: "unpin-twice", rule: "draining: the sender of a complete room releases its sources twice",
		edits: []edit{{"transfer/sender_end.go", "s.conclude(o, false)\n\t\ts.unpin()", "s.conclude(o, false)\ns.unpin()\ns.emit(UnpinSources{})"}},
	},
}
