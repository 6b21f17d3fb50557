package sim

// engineMutations are mutations of package engine, and of the decider's comparison of votes in package
// transfer. A mutation named engine-X puts the bug X into the real code. Options.Bug only imitates that bug.
var engineMutations = []mutation{
	{
		name: "engine-attempt-ignored", rule: "messages: a message of another attempt is accepted",
		edits: []edit{{"engine/router_message.go", "\tvar s State\n", "if newest, ok := t.newest(a.ID.Room); ok {\na.ID.Attempt = newest\n}\nvar s State\n"}},
	},
	{
		name: "engine-drop-not-recorded", rule: "drops: an engine keeps no record of a request that it dropped",
		edits: []edit{
			{"engine/request.go", "\tm.record(id, replica{instance: from.Instance}, &messages.Outcome{Cause: cause})\n", ""},
			{"engine/message.go", "\tm.record(a.ID, replicaOf(a.From), o)\n", ""},
		},
	},
	{
		name: "engine-free-ignored", rule: "draining: pages go to the next room before their caller has freed them",
		edits: []edit{{"engine/pooled.go", "q.taken && q.released && q.freed", "q.taken && q.released"}},
	},
	{
		name: "engine-free-on-abort", rule: "draining: pages of a receiver are free as soon as the room has failed",
		edits: []edit{{"engine/rooms.go", "\t\tcase transfer.Finish:\n", "case transfer.Finish:\nif !m.prefill {\nm.release(r.request)\n}\n"}},
	},
	{
		name: "engine-unpin-early", rule: "draining: sources are free as soon as the room has failed",
		edits: []edit{{"engine/rooms.go", "\t\tcase transfer.Finish:\n", "case transfer.Finish:\nif m.prefill {\nm.release(r.request)\n}\n"}},
	},
	{
		name: "engine-release-by-deadline", rule: "draining: pages of a failed room are freed after a fixed time",
		edits: []edit{
			{"engine/rooms.go", "\t\tcase transfer.Finish:\n", "case transfer.Finish:\nm.wakeBy(m.now.Add(300 * time.Millisecond))\n"},
			{"engine/machine.go", "\tm.wakeBy(m.queue.Due())", "for r := range m.Each {\nif r.Outcome != nil {\nm.release(r.request)\n}\n}\nm.wakeBy(m.queue.Due())"},
		},
	},
	{
		name: "engine-no-tombstone", rule: "draining: a failed room leaves no record",
		edits: []edit{{"engine/rooms.go", "m.record(r.ID, r.otherSide(), e.Outcome)", "if e.Outcome.GetComplete() {\nm.record(r.ID, r.otherSide(), e.Outcome)\n}"}},
	},
	{
		name: "engine-records-forgotten", rule: "outcome: a complete room leaves no record",
		edits: []edit{{"engine/rooms.go", "m.record(r.ID, r.otherSide(), e.Outcome)", "if !e.Outcome.GetComplete() {\nm.record(r.ID, r.otherSide(), e.Outcome)\n}"}},
	},
	{
		name: "engine-open-grants-dropped", rule: "draining: rooms do not learn which grants a fence left open",
		edits: []edit{{"engine/router_link.go", "Open: ev.Open, ", ""}},
	},
	{
		name: "engine-suspects-kept", rule: "pairing: a peer that was suspect when it was lost stays suspect",
		edits: []edit{{"engine/router_link.go", "case *pairing.LinkLost:\n\t\tdelete(t.suspects, ev.Node)", "case *pairing.LinkLost:"}},
	},
	{
		name: "engine-unknown-failure-forgotten", rule: "draining: the failure of an unopened room is acknowledged but not recorded",
		edits: []edit{{"engine/message.go", "m.record(a.ID, replicaOf(a.From), &messages.Outcome{Cause: failure(body.GetCause())})", ""}},
	},
	{
		name: "engine-votes-dropped", rule: "outcome: the engine acknowledges a vote for an unopened room, and forgets the vote",
		edits: []edit{{"engine/message.go", "m.votes.Keep(m.now, a.ID, a.From, body)", "m.reply(a, &messages.LandedAck{})"}},
	},
	{
		name: "engine-waiters-forgotten", rule: "opening: queued callers are not served when pages become free",
		edits: []edit{{"engine/machine.go", "\tm.kind.serve()\n\treturn m.Flush()", "return m.Flush()"}},
	},
	{
		name: "memory-of-two", rule: "owners: an engine may attach to memory that has an owner",
		edits: []edit{{"engine/owners.go", "\to.all = append(o.all, m)\n", ""}},
	},
	{
		name: "memory-by-offset", rule: "owners: memory conflicts only if it starts at the same byte",
		edits: []edit{{"engine/owners.go", "a.From < b.To && b.From < a.To", "a.From == b.From"}},
	},
	{
		name: "memory-before-quiet", rule: "owners: a pooled engine may reuse its memory while old grants are open",
		edits: []edit{{"engine/owners.go", "m.naming && other.naming && ", ""}},
	},
	{
		name: "memory-of-any-naming", rule: "owners: naming engines of different instances may share memory",
		edits: []edit{{"engine/owners.go", "m.engine.Instance == other.engine.Instance && ", ""}},
	},
	{
		name: "stalled-unbounded", rule: "stalls: requests for a stalled replica may fill prefill's pool",
		edits: []edit{{"engine/stall.go", "m.config.Limits.StalledShare < 100 &&", "false &&"}},
	},
	{
		name: "stalled-naming-unbounded", rule: "stalls: a naming engine never sheds stalled requests",
		edits: []edit{{"engine/naming_kind.go", "if !n.m.shareApplies() {", "if true {"}},
	},
	{
		name: "stalled-by-instance", rule: "stalls: the DP groups of a decode instance count as one replica",
		edits: []edit{{"engine/stall.go", "n += p.Fit.Decode().DP", "n += min(1, p.Fit.Decode().DP)"}},
	},
	{
		name: "full-not-reported", rule: "stalls: decode does not report a full queue",
		edits: []edit{{"engine/pooled_inquiry.go", "return messages.Inquire_FULL", "return messages.Inquire_MOVING"}},
	},
	{
		name: "unfit-not-dropped", rule: "drops: prefill ignores drops from an incompatible instance",
		edits: []edit{{"engine/router_message.go", "(*messages.Dropped); ok {", "(*messages.Dropped); ok && t.Unfit[a.From.Instance] == nil {"}},
	},
	{
		name: "replacement-not-notified", rule: "drops: a prefill engine that replaces another does not get recent drops",
		edits: []edit{{"engine/drops.go", "range d.recent {", "range d.recent[:0] {"}},
	},
	{
		name: "lost-asker-ignored", rule: "drops: prefill keeps a request that was queued at a lost decode engine",
		edits: []edit{{"engine/inquiry.go", "m.onDropped(lost, ev.Cause)", ""}},
	},
	{
		name: "lost-contact-ignored", rule: "drops: decode keeps a queued request whose prefill engine is lost",
		edits: []edit{{"engine/inquiry.go", "return slices.Contains(q.contacts, ev.Engine)", "return false"}},
	},
	{
		name: "given-up-ignored", rule: "drops: decode keeps a queued request that prefill has given up",
		edits: []edit{{"engine/pooled_inquiry.go", "p.m.abort(q, failure(answer.GetFailed()))", ""}},
	},
	{
		name: "share-never-exceeded", rule: "order: a request that exceeds UnannouncedShare always waits for prefill",
		edits: []edit{{"engine/pooled_queue.go", "return p.pools.fits(all) || p.large(head)", "return false"}},
	},
	{
		name: "deadlock-kept", rule: "order: two full pools wait for each other",
		edits: []edit{{"engine/pooled_stall.go", "deadlocked := !busy &&", "deadlocked := false &&"}},
	},
	{
		name: "prefill-ranks-overtake", rule: "order: each prefill rank independently moves granted requests ahead in its queue",
		edits: []edit{{"engine/pooled_queue.go", " || !p.m.soleRank()", ""}},
	},
	{
		name: "receiver-limit-restarts", rule: "deadlines: decode's limit restarts when a request leaves the queue",
		edits: []edit{{"engine/rooms.go", "m.startReceiver(q.room, q.since,", "m.startReceiver(q.room, m.now,"}},
	},
	{
		name: "sender-limit-restarts", rule: "deadlines: prefill's limit restarts when a request gets pages",
		edits: []edit{{"engine/rooms.go", "m.startSender(q.room, q.since,", "m.startSender(q.room, m.now,"}},
	},
	{
		name: "vote-length-ignored", rule: "outcome: the decider does not compare the ranks' lengths",
		edits: []edit{{"transfer/receiver_decide.go", "case vote.GetLength() != c.Length:", "case false:"}},
	},
	{
		name: "vote-hash-ignored", rule: "outcome: the decider does not compare the ranks' hashes",
		edits: []edit{{"transfer/receiver_decide.go", "case voted != own:", "case false:"}},
	},
	{
		name: "vote-prefill-ignored", rule: "outcome: the decider does not compare which prefill the ranks name",
		edits: []edit{{"transfer/receiver_decide.go", "case vote.GetPrefill() != c.Prefill || int(vote.GetPrefillDp()) != c.PrefillDP:", "case false:"}},
	},
	{
		name: "outdated-fence-closes", rule: "draining: the late report of a fence closes a grant of a newer generation",
		edits: []edit{{"engine/room.go", "e.Others || r.outdated(e)", "e.Others"}},
	},
	{
		name: "crash-without-quiesce", rule: "crashes: a crashed sender releases its pages without a Quiesce",
		edits: []edit{{"engine/rooms.go", "(crashed || room.unsettled > 0)", "!crashed && room.unsettled > 0"}},
	},
	{
		name: "crash-without-revoke", rule: "crashes: a crashed receiver releases its pages without revoking its grants",
		edits: []edit{{"engine/rooms.go", "case !r.released && len(room.grants) > 0:", "case false:"}},
	},
	{
		name: "crash-with-open-grant", rule: "crashes: a crashed receiver releases its pages while a grant is open",
		edits: []edit{{"engine/rooms.go", "open := r.exited.revoked(ev);", "open := r.exited.revoked(&GrantRevoked{Grant: ev.Grant, Closed: true});"}},
	},
	{
		name: "crash-after-vote-fails", rule: "crashes: a room that crashes after its vote reports failed, not unknown",
		edits: []edit{{"engine/rooms.go", "if r.exited.voted {", "if false {"}},
	},
	{
		name: "crash-not-reported", rule: "crashes: the peers of a crashed room are not notified",
		edits: []edit{{"engine/rooms.go", "if !r.notify {", "if true {"}},
	},
	{
		name: "crash-forgets-unknown", rule: "crashes: the cleanup sender sends Quiet although a write may still land",
		edits: []edit{{"engine/rooms.go", "if r.exited.unsettled > 0 {", "if false {"}},
	},
	{
		name: "decode-ranks-choose", rule: "order: each decode rank chooses among its queued requests by itself",
		edits: []edit{
			{"engine/pooled_queue.go", "case head.follows:", "case false:"},
			{"engine/pooled_queue.go", "!q.follows && p.w", "p.w"},
		},
	},
	{
		name: "only-first-rank-asked", rule: "drops: only the first prefill rank learns of a request that waits at a naming engine",
		edits: []edit{{"engine/inquiry.go", "m.now.Sub(q.since) >= q.allRanksAfter", "q.allRanksAfter == 0"}},
	},
	{
		name: "sibling-is-self", rule: "pairing: an engine takes the loss of another rank for its own",
		edits: []edit{{"engine/router_link.go", "if ev.Engine == t.self {", "if ev.Engine.Instance == t.self.Instance {"}},
	},
}
