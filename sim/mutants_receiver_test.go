package sim

// receiverMutants are faults of transfer.Receiver.
var receiverMutants = []mutant{
	{
		name: "complete-before-arrival", rule: "outcome: R has landed when its writers say so, whatever has arrived",
		edits: []edit{{"transfer/receiver_land.go", "if countOf(w.counts, need.stripe) < need.arrivals {\n\t\t\treturn false", "if need.arrivals == 0 {\n\t\t\treturn false"}},
	},
	{
		name: "byte-sums-are-proof", rule: "outcome: R has landed when it has counted the bytes, without done",
		edits: []edit{
			{"transfer/receiver_land.go", "w.counts = addCount(w.counts, stripe{ev.Generation, ev.Stripe}, ev.Count)", "w.counts = addCount(addCount(w.counts, stripe{ev.Generation, ev.Stripe}, ev.Count), stripe{number: 1 << 31}, ev.Bytes)"},
			{"transfer/receiver_land.go", "all = all && w.isDone && w.arrived()", "all = all && countOf(w.counts, stripe{number: 1 << 31}) >= w.bytes"},
		},
	},
	{
		name: "first-done-is-all", rule: "outcome: R has landed when one writer is done",
		edits: []edit{{"transfer/receiver_land.go", "all = all && w.isDone && w.arrived()\n\t}\n\tif !all {", "all = all && w.isDone && w.arrived()\n\t\tif w.isDone && w.arrived() {\n\t\t\tbreak\n\t\t}\n\t}\n\tif !all {"}},
	},
	{
		name: "done-by-count", rule: "outcome: R has landed when as many dones have come as there are writers, whoever said them",
		edits: []edit{
			{"transfer/receiver_land.go", "\tr.known()\n\tw.done, w.isDone = counts, true", "\tr.known()\n\tw.counts = addCount(w.counts, stripe{number: 1 << 31}, 1)\n\tw.done, w.isDone = counts, true"},
			{"transfer/receiver_land.go", "\tif !all {\n\t\treturn\n\t}\n\tr.stallBy", "\tall = true\n\tvar dones, named uint64\n\tfor _, w := range r.writers {\n\t\tif w.named {\n\t\t\tnamed, dones = named+1, dones+countOf(w.counts, stripe{number: 1 << 31})\n\t\t}\n\t\tif w.named && !w.arrived() {\n\t\t\treturn\n\t\t}\n\t}\n\tif dones < named {\n\t\treturn\n\t}\n\tr.stallBy"},
		},
	},
	{
		name: "bytes-not-compared", rule: "outcome: R does not compare the bytes that a writer has written with its grant",
		with: "chunk-gap", why: "a writer refuses chunks that leave a gap",
		edits: []edit{{"transfer/receiver_land.go", "if d.GetBytes() != w.bytes {", "if d.GetBytes() != w.bytes && r.state < 0 {"}},
	},

	{
		name: "missing-ignored", rule: "outcome: arrivals that a fence has lost are not asked for again",
		why:   "the room fails by its limit: it costs another attempt; shown by playing all interleavings of three engines",
		edits: []edit{{"transfer/receiver_land.go", "case len(missing) == 0:", "case len(missing) >= 0:"}},
	},
	{
		name: "excuse-not-waited-for", rule: "opening: R votes before whom it excused has acknowledged",
		edits: []edit{{"transfer/receiver_land.go", "all = all && (w.acked || !w.gates)\n", ""}},
	},
	{
		name: "excused-lost-ignored", rule: "opening: R goes on when a writer is lost that has not heard that it is excused",
		why:   "one of several receivers has to lose a writer that lives just while the room is opened: transfer/testdata/96_excused_and_lost.txt has that day, which is rarer now",
		edits: []edit{{"transfer/receiver_decide.go", "needed := w.named && !w.isDone || w.gates && !w.acked && len(r.receivers) > 1", "needed := w.named && !w.isDone"}},
	},
	{
		name: "writer-death-ignored", rule: "draining: R does not fail when a writer dies that owes something",
		why:   "rooms end by their limits: it costs time",
		edits: []edit{{"transfer/receiver_decide.go", "if needed && r.open() {", "if needed && r.state < 0 {"}},
	},
	{
		name: "receiver-death-ignored-by-receiver", rule: "draining: a receiver does not fail when another one dies",
		why:   "the decider fails the room, or a limit does: it costs time",
		edits: []edit{{"transfer/receiver_decide.go", "\tif !r.isReceiver(ev.Engine) {\n\t\treturn\n\t}\n\tdecider :=", "\tif r.state >= 0 {\n\t\treturn\n\t}\n\tdecider :="}},
	},
	{
		name: "vote-before-revoke", rule: "outcome: R votes, and revokes nothing",
		edits: []edit{{"transfer/receiver_land.go", "if w.named && w.state == grantLive {\n\t\t\tr.revoke(w)", "if w.named && w.state == grantInstalling {\n\t\t\tr.revoke(w)"}},
	},
	{
		name: "vote-while-revoking", rule: "outcome: R votes before its revokes have returned",
		why:   "nothing is on the way under these grants: all has landed, and what was unknown is fenced",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tif w.named && w.state == grantRevoking {\n\t\t\treturn\n\t\t}\n\t}\n\tlimit", "\t\tif w.named && w.state == grantInstalling {\n\t\t\treturn\n\t\t}\n\t}\n\tlimit"}},
	},
	{
		name: "meta-not-checked", rule: "opening: R does not look at the metadata row",
		why:   "only writers of the room have a grant for its row",
		edits: []edit{{"transfer/receiver_land.go", "case ev.Room != r.id:", "case ev.Room != r.id && r.state < 0:"}},
	},
	{
		name: "two-deciders", rule: "outcome: every receiver decides for itself",
		edits: []edit{
			{"transfer/receiver.go", "return len(r.receivers) > 0 && r.decider() == r.self", "return len(r.receivers) > 0"},
			{"transfer/receiver_decide.go", "\tfor _, e := range r.receivers {\n\t\tif !r.votes[e] {\n\t\t\treturn", "\tfor _, e := range r.receivers {\n\t\tif e == r.self && !r.votes[e] {\n\t\t\treturn"},
			{"transfer/sender_end.go", "if len(s.targets) == 0 || from != s.decider() {", "if len(s.targets) == 0 || !s.isReceiver(from) {"},
		},
	},
	{
		name: "decides-alone", rule: "outcome: the decider completes with its own vote",
		edits: []edit{{"transfer/receiver_decide.go", "\tfor _, e := range r.receivers {\n\t\tif !r.votes[e] {\n\t\t\treturn", "\tfor _, e := range r.receivers {\n\t\tif e == r.self && !r.votes[e] {\n\t\t\treturn"}},
	},
	{
		name: "failed-after-decision", rule: "outcome: the decider fails a room that it has completed",
		edits: []edit{{"transfer/receiver_decide.go", "\tcase r.outcome != nil:\n\t\tr.resendOutcome(from)\n\tdefault:\n\t\tr.send(from, &messages.FailedAck{})", "\tcase r.outcome != nil && r.cause != nil:\n\t\tr.resendOutcome(from)\n\tcase r.outcome != nil:\n\t\tr.send(from, &messages.Outcome{Cause: f.GetCause()})\n\tdefault:\n\t\tr.send(from, &messages.FailedAck{})"}},
	},
	{
		name: "failure-not-taken", rule: "outcome: the decider acknowledges a failure, and forgets it",
		why:   "who fails has not voted, so the room cannot complete, and a limit ends it: it costs time",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tr.fail(cleanCause(f.GetCause(), from))\n", ""}},
	},
	{
		name: "vote-not-taken", rule: "outcome: the decider acknowledges a vote, and forgets it",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tr.votes[from] = true\n\t\tr.send", "\t\tr.send"}},
	},
	{
		name: "voted-receiver-fails", rule: "outcome: a receiver that has voted fails by itself",
		edits: []edit{{"transfer/receiver_decide.go", "\tcase r.state == ReceiverVoted:\n\t\tif r.cause == nil {", "\tcase r.state == ReceiverClosed:\n\t\tif r.cause == nil {"}},
	},
	{
		name: "receiver-guesses", rule: "outcome: a voted receiver whose decider is lost says failed, not unknown",
		edits: []edit{{"transfer/receiver_decide.go", "r.end(r.unknown(\"the decider %s was lost after this side's vote: %s\", ev.Engine, cause.GetText()))", "r.end(&messages.Outcome{Cause: cause})"}},
	},
	{
		name: "receiver-hopes", rule: "outcome: a voted receiver whose decider is lost says complete, not unknown",
		edits: []edit{{"transfer/receiver_decide.go", "r.end(r.unknown(\"the decider %s was lost after this side's vote: %s\", ev.Engine, cause.GetText()))", "r.complete(&messages.Outcome{Complete: true})"}},
	},
	{
		name: "fails-unheard", rule: "outcome: a receiver that fails does not tell the decider",
		why:   "who fails has not voted, so the room cannot complete, and a limit ends it: it costs time",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tr.repeat(r.decider(), topicFailed, rdma.GrantID{}, &messages.Failed{Cause: c})\n\t\tr.decline()\n", "\t\tr.decline()\n"}},
	},
	{
		name: "outcome-once", rule: "messages: the outcome is told once",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tr.repeat(e, topicOutcome, rdma.GrantID{}, r.outcome)\n", "\t\tr.send(e, r.outcome)\n"}},
	},
	{
		name: "vote-once", rule: "messages: landed is said once",
		edits: []edit{{"transfer/receiver_decide.go", "r.repeat(r.decider(), topicLanded, rdma.GrantID{}, &messages.Landed{", "r.send(r.decider(), &messages.Landed{"}},
	},
	{
		name: "excuse-once", rule: "messages: excused is said once",
		edits: []edit{{"transfer/receiver_open.go", "r.repeat(w.engine, topicExcused, rdma.GrantID{}, &messages.Excused{", "r.send(w.engine, &messages.Excused{"}},
	},
	{
		name: "nobody-excused", rule: "opening: engines that nobody elected are not excused",
		why:   "the decider tells them the outcome",
		edits: []edit{{"transfer/receiver_open.go", "for _, rank := range unelected {", "for _, rank := range unelected[:0] {"}},
	},
	{
		name: "early-vote-forgotten", rule: "outcome: a vote that comes before the pairing is forgotten",
		why:   "a vote is repeated until its room takes it",
		edits: []edit{{"transfer/receiver_land.go", "\t\tr.early = append(r.early, ev)\n", ""}},
	},
	{
		name: "foreign-vote-ignored", rule: "outcome: a vote of an incarnation that is not on the roster fails no room",
		why:   "the engine takes nothing from who is not on its roster",
		edits: []edit{{"transfer/receiver_land.go", "if other && isVote(ev.Body) && r.state < ReceiverDraining {", "if other && r.state < 0 {"}},
	},
	{
		name: "election-by-liveness", rule: "opening: R elects writers by what it sees of them, and the writers see something else",
		edits: []edit{{"transfer/receiver_open.go", "DecodeDP: r.self.Rank.DP, Room: r.id.Room})\n\tif r.state == ReceiverTelling", "DecodeDP: r.self.Rank.DP, Room: r.id.Room + uint64(len(r.box.suspect)) + uint64(r.now.Second()%2)})\n\tif r.state == ReceiverTelling"}},
	},
	{
		name: "grant-before-install", rule: "transport: a grant leaves before it is installed",
		edits: []edit{{"transfer/receiver_open.go", "\t\tr.emit(InstallGrant{Grant: w.grant, Writer: w.engine, Ranges: w.ranges})\n", "\t\tw.sent = true\n\t\tr.emit(r.box.put(r.now, outKey{w.engine, topicGrant, w.grant}, func(now time.Time) []any { return r.grantParts(w, now) })...)\n\t\tr.emit(InstallGrant{Grant: w.grant, Writer: w.engine, Ranges: w.ranges})\n"}},
	},
	{
		name: "grants-not-revoked", rule: "draining: a receiver whose room has failed elsewhere does not revoke what it granted",
		edits: []edit{{"transfer/receiver_drain.go", "\t\tif w.state == grantLive {\n\t\t\tr.revoke(w)\n\t\t}\n\t\tr.closeQuiet(w)", "\t\tif w.state == grantLive && r.decides() {\n\t\t\tr.revoke(w)\n\t\t}\n\t\tr.closeQuiet(w)"}},
	},
	{
		name: "late-install-kept", rule: "draining: a grant that is installed after its room has failed is kept",
		edits: []edit{{"transfer/receiver_open.go", "\tif r.state == ReceiverDraining {\n\t\tr.revoke(w)\n\t\treturn\n\t}\n", "\tif r.state == ReceiverDraining {\n\t\tw.state = grantClosed\n\t\treturn\n\t}\n"}},
	},
	{
		name: "pages-by-deadline", rule: "draining: pages are free when the limit of draining has passed",
		edits: []edit{{"transfer/receiver_drain.go", "\t\t\tr.emit(Fence{Peer: w.engine})\n\t\t}\n\t}\n}", "\t\t\tr.emit(Fence{Peer: w.engine})\n\t\t}\n\t\tw.state = grantClosed\n\t}\n\tr.release()\n}"}},
	},
	{
		name: "pages-by-promise", rule: "draining: pages are free when the revoke was answered, closed or not",
		edits: []edit{{"transfer/receiver_drain.go", "\tif ev.Closed {\n\t\tw.state", "\tif ev.Closed || r.state == ReceiverDraining {\n\t\tw.state"}},
	},
	{
		name: "quiet-list-ignored", rule: "draining: pages are free with quiet, although generations on its list are not fenced",
		edits: []edit{{"transfer/receiver_drain.go", "if !r.fencedHere(w, g) {", "if !r.fencedHere(w, g) && r.state < 0 {"}},
	},
	{
		name: "drain-for-one", rule: "draining: one writer that is quiet closes the grants of all",
		edits: []edit{{"transfer/receiver_drain.go", "\t\t\tr.closeQuiet(w)\n\t\t}\n\t}\n\tr.send", "\t\t\tr.closeQuiet(w)\n\t\t\tfor _, o := range r.writers {\n\t\t\t\tif o.state == grantOpen && w.state == grantClosed {\n\t\t\t\t\to.state = grantClosed\n\t\t\t\t}\n\t\t\t}\n\t\t}\n\t}\n\tr.send"}},
	},
	{
		name: "open-after-fence-ignored", rule: "draining: pages of a grant that a fence could not close are free",
		edits: []edit{{"transfer/receiver_drain.go", "if open >= 0 {", "if open > len(ev.Open) {"}},
	},
	{
		name: "stuck-forgotten", rule: "draining: a fence that has left a grant open counts as one that closed it",
		edits: []edit{{"transfer/receiver_drain.go", "w.stuck == \"\" && g.Number < r.fencedBelow[w.engine]", "g.Number < r.fencedBelow[w.engine]"}},
	},
	{
		name: "no-refence", rule: "draining: what a fence could not close is not fenced again",
		why:   "the transport says when what held the grant has ended",
		edits: []edit{{"transfer/receiver_drain.go", "\tr.fenceBy.set(r.now.Add(r.limits.Refence))\n", "\tr.fenceBy.clear()\n"}},
	},
	{
		name: "late-close-ignored", rule: "draining: R does not hear that a grant has closed later",
		edits: []edit{{"transfer/receiver_drain.go", "w.state == grantOpen && ev.Closed", "w.state == grantOpen && ev.Closed && r.state < 0"}},
	},
	{
		name: "lost-writer-not-fenced", rule: "draining: what a lost writer has left open is not fenced",
		why:   "the link with a node that is lost fences all that it had",
		edits: []edit{{"transfer/receiver_drain.go", "if r.state == ReceiverDraining && w.lost && w.state == grantOpen {", "if r.state < 0 {"}},
	},
	{
		name: "quiet-not-heard", rule: "draining: R acknowledges quiet, and forgets it",
		with: "no-drain-limit", why: "a grant that stays open is fenced when the limit of draining has passed",
		edits: []edit{{"transfer/receiver_drain.go", "\t\tw.quiet, w.unknown = true, list\n", "\t\tw.unknown = list\n"}},
	},
	{
		name: "fence-not-heard", rule: "draining: R does not take a fence for the end of its grants",
		why:   "the transport tells of each grant that a fence has closed; shown by playing all interleavings of three engines",
		edits: []edit{{"transfer/receiver_drain.go", "\t\tdefault:\n\t\t\tw.state = grantClosed\n", "\t\tdefault:\n"}},
	},
	{
		name: "old-fence-closes-all", rule: "draining: the fence of a generation that is over closes what the next one may write under",
		edits: []edit{{"transfer/receiver_drain.go", "case ev.Others:", "case ev.Others && r.state < 0:"}},
	},
	{
		name: "no-drain-limit", rule: "deadlines: grants stay open without a limit",
		with: "quiet-not-heard", why: "a writer says that it is quiet, until that is acknowledged",
		edits: []edit{{"transfer/receiver_drain.go", "\tr.fenceBy.set(r.now.Add(r.limits.Drain))\n", "\tr.fenceBy.clear()\n"}},
	},
	{
		name: "no-wait-limit", rule: "deadlines: R waits for prefill without a limit",
		edits: []edit{{"transfer/receiver.go", "return earliest(r.deadlines(), absolute.at, r.waitBy.at, r.stallBy.at, r.fenceBy.at, r.quietBy.at)", "if r.waitBy.isSet() {\n\t\tr.waitBy.set(r.now.Add(time.Hour))\n\t}\n\treturn earliest(r.deadlines(), absolute.at, r.waitBy.at, r.stallBy.at, r.fenceBy.at, r.quietBy.at)"}},
	},
	{
		name: "no-stall-limit", rule: "deadlines: R waits for the next byte without a limit",
		why:   "the limit for the whole room ends it, later",
		edits: []edit{{"transfer/receiver.go", "return earliest(r.deadlines(), absolute.at, r.waitBy.at, r.stallBy.at, r.fenceBy.at, r.quietBy.at)", "r.stallBy.clear()\n\treturn earliest(r.deadlines(), absolute.at, r.waitBy.at, r.fenceBy.at, r.quietBy.at)"}},
	},
}
