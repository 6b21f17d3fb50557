package sim

// receiverMutations are mutations of transfer.Receiver.
var receiverMutations = []mutation{
	{
		name: "complete-before-arrival", rule: "outcome: a receiver trusts Done without counting arrivals",
		edits: []edit{{"transfer/receiver_land.go", "if countOf(w.counts, need.stripe) < need.arrivals {\n\t\t\treturn false", "if need.arrivals == 0 {\n\t\t\treturn false"}},
	},
	{
		name: "byte-sums-are-proof", rule: "outcome: a receiver trusts its byte count without waiting for Done",
		edits: []edit{
			{"transfer/receiver_land.go", "w.counts = addCount(w.counts, stripe{ev.Generation, ev.Stripe}, ev.Count)", "w.counts = addCount(addCount(w.counts, stripe{ev.Generation, ev.Stripe}, ev.Count), stripe{number: 1 << 31}, ev.Bytes)"},
			{"transfer/receiver_watch.go", "return !w.isDone || !w.arrived()", "return countOf(w.counts, stripe{number: 1 << 31}) < w.bytes"},
		},
	},
	{
		name: "first-done-is-all", rule: "outcome: a receiver votes when one writer is done",
		edits: []edit{{"transfer/receiver_land.go", "if slices.ContainsFunc(r.writers, (*writer).awaited) {", "if slices.ContainsFunc(r.writers[:1], (*writer).awaited) {"}},
	},
	{
		name: "done-by-count", rule: "outcome: a receiver counts Done messages instead of writers",
		edits: []edit{
			{"transfer/receiver_land.go", "\tr.known()\n\tw.done, w.isDone = counts, true", "\tr.known()\n\tw.counts = addCount(w.counts, stripe{number: 1 << 31}, 1)\n\tw.done, w.isDone = counts, true"},
			{"transfer/receiver_land.go", "\tif slices.ContainsFunc(r.writers, (*writer).awaited) {", "\tvar dones, named uint64\n\tfor _, w := range r.writers {\n\t\tif w.named {\n\t\t\tnamed, dones = named+1, dones+countOf(w.counts, stripe{number: 1 << 31})\n\t\t}\n\t}\n\tif dones < named || slices.ContainsFunc(r.writers, func(w *writer) bool { return !w.arrived() }) {"},
		},
	},
	{
		name: "bytes-not-compared", rule: "outcome: a receiver does not compare the written bytes with its grant",
		with: "chunk-gap", why: "a writer refuses chunks that leave a gap",
		edits: []edit{{"transfer/receiver_land.go", "if d.GetBytes() != w.bytes {", "if d.GetBytes() != w.bytes && r.state < 0 {"}},
	},

	{
		name: "missing-ignored", rule: "outcome: arrivals that a fence has lost are not asked for again",
		why:   "the room times out and is retried; TestAllInterleavings finds it",
		edits: []edit{{"transfer/receiver_land.go", "case len(missing) == 0:", "case len(missing) >= 0:"}},
	},
	{
		name: "excuse-not-waited-for", rule: "opening: a receiver votes before its excuses are acknowledged",
		edits: []edit{{"transfer/receiver_watch.go", "return w.gates && !w.acked", "return false"}},
	},
	{
		name: "writer-death-ignored", rule: "draining: a receiver ignores the loss of a writer that is not done",
		edits: []edit{{"transfer/receiver_decide.go", "if (needed || w.unscattered()) && r.open() {", "if needed && r.state < 0 {"}},
	},
	{
		name: "vote-before-revoke", rule: "outcome: a receiver votes without revoking its grants",
		edits: []edit{{"transfer/receiver_land.go", "if w.named && w.state == grantLive {\n\t\t\tr.revoke(w)", "if w.named && w.state == grantInstalling {\n\t\t\tr.revoke(w)"}},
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
		name: "receiver-guesses", rule: "outcome: a receiver that loses the decider after voting reports failed, not unknown",
		edits: []edit{{"transfer/receiver_decide.go", "r.end(r.unknown(\"the decider %s was lost after this side's vote: %s\", ev.Engine, cause.GetText()))", "r.end(&messages.Outcome{Cause: cause})"}},
	},
	{
		name: "receiver-hopes", rule: "outcome: a receiver that loses the decider after voting reports complete, not unknown",
		edits: []edit{{"transfer/receiver_decide.go", "r.end(r.unknown(\"the decider %s was lost after this side's vote: %s\", ev.Engine, cause.GetText()))", "r.complete(&messages.Outcome{Complete: true})"}},
	},
	{
		name: "fails-unheard", rule: "outcome: a receiver does not report its failure to the decider",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tr.repeat(r.decider(), topicFailed, rdma.GrantID{}, &messages.Failed{Cause: c})\n\t\tr.decline()\n", "\t\tr.decline()\n"}},
	},
	{
		name: "outcome-once", rule: "messages: Outcome is not repeated",
		edits: []edit{{"transfer/receiver_decide.go", "\t\tr.repeat(e, topicOutcome, rdma.GrantID{}, r.outcome)\n", "\t\tr.send(e, r.outcome)\n"}},
	},
	{
		name: "vote-once", rule: "messages: Landed is not repeated",
		edits: []edit{{"transfer/receiver_decide.go", "r.repeat(r.decider(), topicLanded, rdma.GrantID{}, &messages.Landed{", "r.send(r.decider(), &messages.Landed{"}},
	},
	{
		name: "excuse-once", rule: "messages: Excused is not repeated",
		edits: []edit{{"transfer/receiver_open.go", "r.repeat(w.engine, topicExcused, rdma.GrantID{}, &messages.Excused{", "r.send(w.engine, &messages.Excused{"}},
	},
	{
		name: "election-by-liveness", rule: "opening: a receiver elects writers from local state that the writers do not share",
		edits: []edit{{"transfer/receiver_open.go", "DecodeDP: r.self.Rank.DP, Room: r.id.Room})\n\tif r.state == ReceiverTelling", "DecodeDP: r.self.Rank.DP, Room: r.id.Room + uint64(len(r.box.suspect)) + uint64(r.now.Second()%2)})\n\tif r.state == ReceiverTelling"}},
	},
	{
		name: "grant-before-install", rule: "transport: a grant is sent before it is installed",
		edits: []edit{{"transfer/receiver_open.go", "\t\tr.emit(InstallGrant{Grant: w.grant, Writer: w.engine, Ranges: w.ranges})\n", "\t\tw.sent = true\n\t\tr.emit(r.box.put(r.now, outKey{w.engine, topicGrant, w.grant}, r.paceOf(topicGrant), func(now time.Time) []any { return r.grantParts(w, now) })...)\n\t\tr.emit(InstallGrant{Grant: w.grant, Writer: w.engine, Ranges: w.ranges})\n"}},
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
		name: "pages-by-deadline", rule: "draining: pages are freed when the drain limit expires",
		edits: []edit{{"transfer/receiver_drain.go", "\t\t\tr.emit(Fence{Peer: w.engine})\n\t\t}\n\t}\n}", "\t\t\tr.emit(Fence{Peer: w.engine})\n\t\t}\n\t\tw.state = grantClosed\n\t}\n\tr.release()\n}"}},
	},
	{
		name: "pages-by-promise", rule: "draining: pages are freed although the revoke left a grant open",
		edits: []edit{{"transfer/receiver_drain.go", "\tif ev.Closed {\n\t\tw.state", "\tif ev.Closed || r.state == ReceiverDraining {\n\t\tw.state"}},
	},
	{
		name: "quiet-list-ignored", rule: "draining: Quiet frees pages although the generations that it lists are not fenced",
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
		name: "late-close-ignored", rule: "draining: a receiver ignores a grant that closes after its revoke",
		edits: []edit{{"transfer/receiver_drain.go", "w.state == grantOpen && ev.Closed", "w.state == grantOpen && ev.Closed && r.state < 0"}},
	},
	{
		name: "quiet-not-heard", rule: "draining: a receiver acknowledges Quiet and forgets it",
		with: "no-drain-limit", why: "open grants are fenced when the drain limit expires",
		edits: []edit{{"transfer/receiver_drain.go", "\t\tw.quiet, w.unknown = true, list\n", "\t\tw.unknown = list\n"}},
	},
	{
		name: "fence-not-heard", rule: "draining: a receiver does not treat a fence as closing its grants",
		why:   "the transport reports each grant that closes; TestAllInterleavings finds it",
		edits: []edit{{"transfer/receiver_drain.go", "\t\tdefault:\n\t\t\tw.state = grantClosed\n", "\t\tdefault:\n"}},
	},
	{
		name: "old-fence-closes-all", rule: "draining: the fence of an old generation closes grants that the current one can still use",
		edits: []edit{{"transfer/receiver_drain.go", "case ev.Others:", "case ev.Others && r.state < 0:"}},
	},
	{
		name: "no-drain-limit", rule: "deadlines: grants stay open without a limit",
		with: "quiet-not-heard", why: "a writer repeats Quiet until it is acknowledged",
		edits: []edit{{"transfer/receiver_drain.go", "\tr.fenceBy.set(r.now.Add(r.limits.Drain))\n", "\tr.fenceBy.clear()\n"}},
	},
	{
		name: "no-wait-limit", rule: "deadlines: a receiver waits for prefill without a limit",
		edits: []edit{{"transfer/receiver.go", "return earliest(r.deadlines(), absolute.at, r.waitBy.at, r.stallBy.at, r.fenceBy.at, r.quietBy.at)", "if r.waitBy.isSet() {\n\t\tr.waitBy.set(r.now.Add(time.Hour))\n\t}\n\treturn earliest(r.deadlines(), absolute.at, r.waitBy.at, r.stallBy.at, r.fenceBy.at, r.quietBy.at)"}},
	},
}
