package sim

// linkMutants are faults of pairing.Link.
var linkMutants = []mutant{
	{
		name: "lower-numbers-taken", rule: "messages: a lower number is taken",
		with: "old-word-counts", why: "what comes again changes nothing, except the word on a pair, which has a number of its own",
		edits: []edit{{"pairing/link_envelope.go", "if !later(e.GetNumber(), l.taken) || l.phase == ended", "if l.phase == ended"}},
	},
	{
		name: "numbers-begin-anew", rule: "messages: a Link begins its numbers anew",
		with: "forgotten-not-told", why: "a peer says up to which number it has heard, and who has forgotten goes on above",
		edits: []edit{{"pairing/link.go", "numbers: numbers{sent: c.FirstNumber}", "numbers: numbers{}"}},
	},
	{
		name: "numbers-reset-on-reconnect", rule: "messages: numbers begin anew with each generation",
		with: "forgotten-not-told", why: "a peer says up to which number it has heard, and who has forgotten goes on above",
		edits: []edit{{"pairing/link_hello.go", "\tl.resend.reset()\n\tl.sendHello()", "\tl.resend.reset()\n\tl.sent = 0\n\tl.sendHello()"}},
	},
	{
		name: "forgotten-not-told", rule: "messages: who has forgotten its numbers does not go on above what was heard of it",
		with: "numbers-begin-anew", why: "numbers begin above all that were given before",
		edits: []edit{{"pairing/link_envelope.go", "\tl.sent = latest(l.sent, e.GetPing().GetNumberSeen(), e.GetHello().GetNumberSeen(), e.GetHelloAck().GetNumberSeen())\n", ""}},
	},

	{
		name: "taken-before-hello", rule: "messages: something is taken before a hello",
		why:   "what an earlier link has left has lower numbers",
		edits: []edit{{"pairing/link_envelope.go", "if !l.greeted && !l.confirms(e.GetPing()) {", "if !l.greeted && l.phase == 0 {"}},
	},
	{
		name: "other-life-taken", rule: "messages: a message of or for another incarnation of the node is taken",
		why:   "numbers of a former life are lower, and engines take only what is for their incarnation",
		edits: []edit{{"pairing/link_envelope.go", "if from != l.c.Peer || to != l.c.Self {", "if from.Name != l.c.Peer.Name || to.Name != l.c.Self.Name {"}},
	},
	{
		name: "hello-before-fence", rule: "pairing: a hello is said and answered before the own fence of lower generations has returned",
		edits: []edit{{"pairing/link.go", "\tif len(l.fences) > 0 {\n\t\treturn\n\t}\n\tswitch {", "\tif len(l.fences) > 0 && l.phase == ended {\n\t\treturn\n\t}\n\tswitch {"}},
	},
	{
		name: "former-link-not-fenced", rule: "pairing: what an earlier Link has left is not fenced",
		edits: []edit{{"pairing/link.go", "\t\tl.fence(g)\n\t\tl.top", "\t\tl.top"}},
	},
	{
		name: "crossing-hellos-both-fall", rule: "pairing: of two hellos that cross none stands",
		why:   "both propose again, each at a time of its own",
		edits: []edit{{"pairing/link_hello.go", "case l.phase == proposing && l.low:", "case l.phase == proposing && l.low && l.closed:"}},
	},
	{
		name: "crossing-hellos-both-stand", rule: "pairing: of two hellos that cross both stand",
		edits: []edit{{"pairing/link_hello.go", "case l.phase == proposing && l.low:", "case l.phase == proposing:"}},
	},
	{
		name: "generation-not-above", rule: "pairing: a hello may propose a generation that was there",
		why: "nonces tell generations of one number apart",
		edits: []edit{
			{"pairing/link_hello.go", "Generation: l.top + 1, Nonce: l.nonce,", "Generation: 1, Nonce: l.nonce,"},
			{"pairing/link_hello.go", "number := max(h.GetGeneration(), l.top+1)", "number := max(h.GetGeneration(), 1)"},
			{"pairing/link_hello.go", "l.oursIn(g) == l.nonce && g.Number > l.top:", "l.oursIn(g) == l.nonce:"},
		},
	},
	{
		name: "old-answer-taken", rule: "pairing: the answer to another hello is taken",
		why:   "the two sides then speak of different generations, which a ping shows",
		edits: []edit{{"pairing/link_hello.go", "case l.phase == proposing && l.oursIn(g) == l.nonce && g.Number > l.top:", "case l.phase == proposing && g.Number > l.top:"}},
	},
	{
		name: "moved-on-unnoticed", rule: "pairing: a peer that speaks of another generation is not taken to have moved on",
		why: "a session that only one side has breaks, or does not come up",
		edits: []edit{
			{"pairing/link_live.go", "} else if l.agreed() && p.GetGeneration().Rdma() != l.gen {", "} else if l.agreed() && l.closed {"},
			{"pairing/link_live.go", "if l.agreed() && p.GetSequence() >= l.firstPing && p.GetGeneration().Rdma() != l.gen {", "if l.agreed() && l.closed {"},
		},
	},
	{
		name: "up-by-answer", rule: "pairing: who answered a hello goes up before it is shown that the answer was heard",
		why:   "where the peer has not heard the answer, the session does not connect",
		edits: []edit{{"pairing/link_session.go", "\tif l.phase == connecting {\n\t\tl.goUp()\n\t}\n}", "\tif l.phase == connecting || l.phase == answering {\n\t\tl.greeted = true\n\t\tl.goUp()\n\t}\n}"}},
	},
	{
		name: "loss-is-fence", rule: "pairing: a peer that gossip calls dead is not fenced",
		why:   "who begins and ends links fences what one of them has left",
		edits: []edit{{"pairing/link_live.go", "\tl.pending = nil\n\tl.drop(cause)\n\tl.phase = ended", "\tl.pending, l.opened = nil, false\n\tl.drop(cause)\n\tl.phase = ended"}},
	},
	{
		name: "closed-before-fence", rule: "pairing: a Link closes before its fences have returned",
		why:   "the link after it fences what is left, before it says anything",
		edits: []edit{{"pairing/link.go", "\tif len(l.fences) > 0 {\n\t\treturn\n\t}\n\tswitch {", "\tif len(l.fences) > 0 && l.phase != ended {\n\t\treturn\n\t}\n\tswitch {"}},
	},
	{
		name: "fence-leaves-nothing-open", rule: "transport: what a fence could not close is not told",
		edits: []edit{{"pairing/link_session.go", "FencedHere{Generation: ev.Generation, Open: ev.Open, Others", "FencedHere{Generation: ev.Generation, Others"}},
	},
	{
		name: "fence-of-nothing-is-done", rule: "transport: a fence of what is not connected is answered without the provider",
		edits: []edit{{"pairing/link_session.go", "\tl.fence(ev.Generation)\n}", "\tl.emit(FencedHere{Generation: ev.Generation})\n}"}},
	},
	{
		name: "fence-not-wanted", rule: "draining: a room that wants a fence gets none",
		edits: []edit{{"pairing/link_session.go", "case l.opened && (whichever || ev.Generation == l.gen):\n\t\tl.drop", "case l.opened && (whichever || ev.Generation == l.gen):\n\t\treturn\n\tcase l.closed:\n\t\tl.drop"}},
	},
	{
		name: "fence-by-old-word", rule: "pairing: a fence that returns, of whatever generation, ends the wait",
		edits: []edit{{"pairing/link_session.go", "if n := slices.Index(l.fences, ev.Generation); n >= 0 {\n\t\tl.fences = slices.Delete(l.fences, n, n+1)", "if n := slices.Index(l.fences, ev.Generation); n >= 0 {\n\t\tl.fences = nil"}},
	},
	{
		name: "redial-undamped", rule: "pairing: redials are not damped",
		why:   "it costs messages",
		edits: []edit{{"pairing/link_session.go", "wait := min(l.c.Limits.RedialMin<<min(l.attempts, 16), l.c.Limits.RedialMax)", "wait := l.c.Limits.RedialMin / 50"}},
	},
	{
		name: "hello-once", rule: "messages: a hello is said once",
		edits: []edit{
			{"pairing/link.go", "if due(l.resend.at) {\n\t\t\tl.unanswered()\n\t\t\tl.sendHello()", "if due(l.resend.at) {\n\t\t\tl.unanswered()\n\t\t\tl.resend.next(l.now, l.c.Limits.ResendMin, l.c.Limits.ResendMax, 0)"},
		},
	},
	{
		name: "answer-not-repeated", rule: "messages: a hello that comes again is not answered again",
		with: "no-connect-limit", why: "a generation that does not come up in time is given up",
		edits: []edit{{"pairing/link_hello.go", "l.theirs():\n\t\tl.sendAck()", "l.theirs():"}},
	},
	{
		name: "no-connect-limit", rule: "deadlines: a generation that does not come up is waited for without a limit",
		with: "answer-not-repeated", why: "an answer that is lost is said again",
		edits: []edit{
			{"pairing/link.go", "\tcase answering, connecting:\n\t\tif due(l.limitAt) {\n\t\t\tl.onLimit()\n\t\t}\n", ""},
			{"pairing/link.go", "\tcase answering, connecting:\n\t\td = earlier(d, l.limitAt)\n", ""},
		},
	},
	{
		name: "never-suspect", rule: "pairing: a pair that misses answers is not suspect",
		why:   "it costs messages, and rooms that wait for somebody who does not answer",
		edits: []edit{{"pairing/link_live.go", "l.missed >= l.c.Limits.SuspectAfter && l.greeted {", "l.missed >= l.c.Limits.SuspectAfter && l.closed {"}},
	},
	{
		name: "suspect-for-ever", rule: "pairing: a pair that answers again stays suspect",
		edits: []edit{
			{"pairing/link_live.go", "if l.good++; l.suspect && l.good >= l.c.Limits.TrustAfter {", "if l.good++; l.suspect && l.closed {"},
			{"pairing/link_session.go", "\tl.setSuspect(false)\n\tl.emit(Up", "\tl.emit(Up"},
		},
	},
	{
		name: "deaf-is-well", rule: "pairing: a ping that shows that the peer does not hear us counts as an answer",
		why:   "a peer that does not hear us breaks the session too, or gossip calls it dead: it costs time",
		edits: []edit{{"pairing/link_live.go", "return p != nil && later(l.sentBefore[1], p.GetNumberSeen())", "return p != nil && l.closed"}},
	},
	{
		name: "probe-without-limit", rule: "pairing: a probe has no limit",
		why:   "gossip says too that the peer is dead",
		edits: []edit{{"pairing/link_live.go", "\tl.probeAt = l.now.Add(l.c.Limits.ProbeTimeout)\n", "\tl.probeAt = l.now.Add(1000 * l.c.Limits.ProbeTimeout)\n"}},
	},
	{
		name: "disconnect-unnoticed", rule: "pairing: a session that breaks is not made again",
		edits: []edit{{"pairing/link_session.go", "if !l.opened || ev.Generation != l.gen {\n\t\treturn\n\t}\n\ttext := \"session lost\"", "if !l.opened || ev.Generation != l.gen || l.phase == up {\n\t\treturn\n\t}\n\ttext := \"session lost\""}},
	},
}

// directoryMutants are faults of pairing.Directory, and of cluster.View below it.
var directoryMutants = []mutant{
	{
		name: "former-holder-not-fenced", rule: "pairing: a new incarnation is granted before the old one is fenced",
		why:   "a link begins with the fence of what an earlier life left",
		edits: []edit{{"pairing/roster.go", "for _, u := range s.unfenced {", "for _, u := range s.unfenced[:0] {"}},
	},
	{
		name: "replaced-though-alive", rule: "pairing: who takes the place of a living engine is not refused",
		why:   "no two living nodes claim one engine here",
		edits: []edit{{"pairing/slot.go", "case ev.Alive:\n\t\t\td.rejectContenders(s)", "case ev.Alive && len(s.contenders) == 0:\n\t\t\td.rejectContenders(s)"}},
	},
	{
		name: "newcomer-refused-for-good", rule: "pairing: who was refused is not considered again",
		why:   "no two living nodes claim one engine here",
		edits: []edit{{"pairing/slot.go", "\t\t\ts.asked, s.retryAt = false, time.Time{}\n\t\t\td.settle(s)\n", "\t\t\ts.retryAt = time.Time{}\n"}},
	},
	{
		name: "superseded-heard", rule: "pairing: a life whose address another one has is listened to",
		why: "gossip shows one life of a node at a time",
		edits: []edit{
			{"pairing/catalog.go", "\tif n.superseded {", "\tif n.superseded && n.up {"},
			{"pairing/readiness.go", "if n.superseded {", "if n.superseded && n.up {"},
		},
	},
	{
		name: "same-address-not-replaced", rule: "pairing: another incarnation at the same address does not replace the old one",
		why:   "gossip says that the former life is dead",
		edits: []edit{{"pairing/slot.go", "if c.node == s.holder.node || d.supersedes(c.node, s.holder.node) {", "if c.node == s.holder.node {"}},
	},
	{
		name: "loss-not-told", rule: "draining: rooms do not hear that an engine is lost",
		why:   "rooms end by their limits: it costs time",
		edits: []edit{{"pairing/slot.go", "\td.emit(EngineLost{Engine: old.Engine, Cause: cause})\n", ""}},
	},
	{
		name: "pairing-kept", rule: "pairing: a pairing is not over when a roster changes",
		edits: []edit{{"pairing/pair.go", "if p.pairing != nil && (!whole || p.pairing.PrefillRoster != prefill.hash || p.pairing.DecodeRoster != decode.hash) {", "if p.pairing != nil && p.name.prefill == \"\" {"}},
	},
	{
		name: "roster-served-in-part", rule: "pairing: a pairing is kept while a roster is not whole",
		why:   "rooms hear of the engine that is lost, and new ones end by their limits: it costs time",
		edits: []edit{{"pairing/pair.go", "if p.pairing != nil && (!whole || p.pairing.PrefillRoster", "if p.pairing != nil && whole && (p.pairing.PrefillRoster"}},
	},
	{
		name: "ready-alone", rule: "pairing: a pair is ready without the word of the others",
		why:   "rooms that begin early wait for the others: what nobody takes is repeated",
		edits: []edit{{"pairing/pair.go", "case p.report.GetReady() && !d.waits(p):", "case p.report.GetReady():"}},
	},
	{
		name: "ready-for-other-rosters", rule: "pairing: a pair is ready with a word on other rosters",
		why:   "rooms that begin early wait for the others: what nobody takes is repeated",
		edits: []edit{{"pairing/readiness.go", "return !w.GetReady() || !p.sameRosters(w)", "return !w.GetReady()"}},
	},
	{
		name: "siblings-not-asked", rule: "pairing: an instance is ready although its decider does not reach all its receivers",
		why:   "votes are repeated until they come through",
		edits: []edit{{"pairing/pair.go", "nodes = append(append(nodes, prefill.nodes...), decode.nodes...)", "nodes = append(nodes, prefill.nodes...)"}},
	},
	{
		name: "suspects-served", rule: "pairing: new rooms do not wait for a suspect peer",
		why:   "such a room waits for its writers, not for its pairing",
		edits: []edit{{"pairing/readiness.go", "case r.suspect:", "case r.suspect && !r.up:"}},
	},
	{
		name: "waiting-for-ever", rule: "pairing: rooms that wait for a suspect peer are not told that it answers",
		edits: []edit{{"pairing/pair.go", "\tif p.pairing != nil && !p.waiting {\n\t\treturn\n\t}\n\tif p.pairing == nil {", "\tif p.pairing != nil {\n\t\treturn\n\t}\n\tif p.pairing == nil {"}},
	},
	{
		name: "catalog-once", rule: "messages: a catalog is said once",
		edits: []edit{{"pairing/remote.go", "\t\tn.catalog.markSent(d.now, d.version, &d.c.Limits)\n", "\t\tn.catalog.markSent(d.now, d.version, &d.c.Limits)\n\t\tn.catalog.acked = d.version\n"}},
	},
	{
		name: "word-once", rule: "messages: a word on a pair is said once",
		edits: []edit{{"pairing/remote.go", "\t\tn.deliveries[name].markSent(d.now, p.report.GetSequence(), &d.c.Limits)\n", "\t\tn.deliveries[name].markSent(d.now, p.report.GetSequence(), &d.c.Limits)\n\t\tn.deliveries[name].acked = p.report.GetSequence()\n"}},
	},
	{
		name: "old-word-counts", rule: "pairing: the newest word does not count, but the one that comes last",
		with: "lower-numbers-taken", why: "messages that come again have lower numbers, and are dropped",
		edits: []edit{{"pairing/readiness.go", "d.unchanged = known.GetSequence() >= w.GetSequence()", "d.unchanged = false"}},
	},
	{
		name: "forgetting-not-noticed", rule: "pairing: a node that has forgotten our catalog is not told again",
		edits: []edit{{"pairing/catalog.go", "if c.GetHave() < n.catalog.acked {", "if c.GetHave() > n.catalog.acked {"}},
	},
	{
		name: "newest-incarnation-wins", rule: "pairing: of two at one address the clock decides, for good",
		why:   "a former life that is dead claims nothing any more",
		edits: []edit{{"cluster/view.go", "\tfor j, c := range v.claims {\n\t\tif !c.up || !clash(m, c.Member) {", "\tfor j, c := range v.claims {\n\t\tif clash(m, c.Member) && c.Incarnation > m.Incarnation {\n\t\t\treturn nil, false\n\t\t}\n\t\tif !c.up || !clash(m, c.Member) {"}},
	},
	{
		name: "both-at-one-address", rule: "pairing: two lives of a node are there at once",
		why:   "the link with a former life ends by itself",
		edits: []edit{{"cluster/view.go", "func clash(a, b Member) bool { return a.Name == b.Name || samePlace(a, b) }", "func clash(a, b Member) bool { return key(a) == key(b) }"}},
	},
	{
		name: "held-for-ever", rule: "pairing: who is held is not there when the other is dead",
		edits: []edit{{"cluster/view.go", "return v.settle([]Event{Down{old.Member, g.Reason}})", "return []Event{Down{old.Member, g.Reason}}"}},
	},
}
