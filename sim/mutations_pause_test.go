package sim

// pauseMutations make a pause of the network or a slow link fail a request, or a sick network fail or hold one.
var pauseMutations = []mutation{
	{
		name: "backlog-has-short-limit", rule: "slow links: decode's limit for silence also limits all the writing",
		edits: []edit{{"engine/naming.go", "q.writingLimit = c.OpenedLimit", "q.writingLimit = c.Limit"}},
	},
	{
		name: "backlog-is-silent", rule: "slow links: a writer that waits for its turn does not remind its receiver",
		edits: []edit{{"transfer/sender_watch.go", "\t\t\ts.send(t.receiver, &messages.Known{Writing: true})\n", ""}},
	},
	{
		name: "silence-fails-room", rule: "pauses: 5 s without a byte end the room, and not only its connection",
		edits: []edit{{"transfer/sender_watch.go", "s.now.Add(s.limits.Standstill)", "s.now.Add(s.limits.Progress)"}},
	},
	{
		name: "silence-ends-nothing", rule: "pauses: a connection that is dropped in silence is never ended",
		edits: []edit{{"transfer/sender_watch.go", "\t\t\ts.emit(Fence{Peer: t.receiver, Silent: true})\n", ""}},
	},
	{
		name: "silence-uses-post", rule: "pauses: a generation that is ended for silence uses up a post",
		edits: []edit{{"transfer/sender_write.go", "if ev.Blameless {", "if false {"}},
	},
	{
		name: "silent-provider-uses-post", rule: "pauses: a session that its provider ends for silence uses up a post",
		edits: []edit{{"pairing/link_session.go", "errors.Is(ev.Err, rdma.ErrSilent)", "errors.Is(ev.Err, rdma.ErrSilent) && false"}},
	},
	{
		name: "suspicion-is-a-fact", rule: "pauses: a room fails when a link becomes suspect",
		edits: []edit{{"transfer/receiver.go", "\t\tr.onSuspect(ev)\n", "r.onSuspect(ev)\nif ev.Suspect {\nr.fail(abortCause(&r.party, nil))\n}\n"}},
	},
	{
		name: "waiting-pair-is-a-fact", rule: "pauses: a new room fails while its pair waits for a link",
		edits: []edit{{"engine/router_link.go", "transfer.NotPaired{Why: why}", `transfer.Abort{Cause: t.cause(messages.CauseKind_CAUSE_PEER_LOST, "%s", why)}`}},
	},
	{
		name: "paused-contact-is-a-fact", rule: "pauses: a request with a new address fails because its contact meets a pause",
		edits: []edit{{"engine/contact.go", "if m.unreachable(name) || deaf {", "if false && deaf {"}},
	},
	{
		name: "sick-provider-kept", rule: "sick networks: a link stays with a provider that connects and carries nothing",
		edits: []edit{{"pairing/link_sick.go", "if l.sick(l.provider) {", "if false {"}},
	},
	{
		name: "small-write-cures", rule: "sick networks: a probe or a small write that lands clears a provider",
		edits: []edit{{"pairing/link_outage.go", "\tl.heard = true\n", "l.heard = true\nclear(l.silences)\n"}},
	},
	{
		name: "outage-never-ends", rule: "sick networks: a peer that gossip reaches is never lost",
		edits: []edit{{"pairing/link_outage.go", "l.outageSince = earlier(l.outageSince, l.now)", "l.outageSince = l.now"}},
	},
}
