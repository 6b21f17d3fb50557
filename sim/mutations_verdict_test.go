package sim

// verdictMutations make a waiting request fail without a fact, or wait in spite of one.
var verdictMutations = []mutation{
	{
		name: "absence-is-a-fact", rule: "waiting: a concurrent request fails when prefill has not had it for 5 s",
		edits: []edit{{"engine/verdict.go", "q.unknownLimit > 0 && m.now.Sub(q.since) >= q.unknownLimit", "m.now.Sub(q.since) >= min(cmp.Or(q.unknownLimit, strayFor), strayFor)"}},
	},
	{
		name: "any-loss-is-a-fact", rule: "waiting: prefill fails the rooms without a grant when any decode instance has gone",
		edits: []edit{{"engine/machine.go", "\tcase *pairing.PairDown:\n", `case *pairing.PairDown:
			for r := range m.Each {
				if m.prefill && r.request != nil && r.Peer == "" {
					m.abort(r.request, ev.Cause)
				}
			}
`}},
	},
	{
		name: "concurrent-is-opened", rule: "waiting: prefill must know a concurrent request as if it had answered it",
		edits: []edit{{"engine/naming.go", `c.Prefill.Instance != "", c.Opened,`, `c.Prefill.Instance != "", c.Opened || c.Concurrent,`}},
	},
	{
		name: "contact-not-waited-for", rule: "waiting: a request with a contact address does not wait for its pair",
		edits: []edit{{"engine/contact.go", "hopeless := alone && (late || ", "hopeless := alone && (true || "}},
	},
	{
		name: "siblings-asked-early", rule: "waiting: the decider fails a room that another rank lacks, before the limit",
		edits: []edit{{"engine/verdict.go", "ask(askSiblings, q.prompt.Limit, inquirySlow)", "ask(askSiblings, inquirySlow, inquirySlow)"}},
	},
	{
		name: "siblings-waited-for", rule: "waiting: the decider waits beyond the limit for a rank that lacks the room",
		edits: []edit{{"engine/verdict.go", "if q.room != nil && m.leads() {", "if false {"}},
	},
	{
		name: "stray-waited-for", rule: "waiting: a request waits although another prefill instance has it",
		edits: []edit{{"engine/verdict.go", "a.at.Sub(a.since) >= strayFor", "a.at.Sub(a.since) >= time.Hour"}},
	},
	{
		name: "stray-not-dropped", rule: "waiting: the prefill instance that has a misrouted request is not notified",
		edits: []edit{{"engine/verdict.go", "if v.astray {", "if false {"}},
	},
	{
		name: "forgotten-waited-for", rule: "waiting: a request waits although prefill has answered it and does not know it",
		edits: []edit{{"engine/verdict.go", "a.at.Sub(a.since) >= deniedFor", "a.at.Sub(a.since) >= time.Hour"}},
	},
	{
		name: "unknown-limit-ignored", rule: "waiting: a request that prefill never opens gets the limit of an opened one",
		edits: []edit{{"engine/verdict.go", "q.unknownLimit > 0 && m.now", "q.unknownLimit < 0 && m.now"}},
	},
	{
		name: "unmet-waited-for", rule: "waiting: a request waits although no node answers at its contact address",
		edits: []edit{{"engine/contact.go", " || late && errors.Is(q.unmet, ErrNoAnswer) && m.Pairs[last] == nil", ""}},
	},
	{
		name: "loss-misses-unpaired-room", rule: "waiting: the loss of prefill does not reach a room that waits for its pair",
		edits: []edit{{"engine/loss.go", "m.endsUnpaired(loss) && q.unpaired() &&", "m.endsUnpaired(loss) && q.room == nil &&"}},
	},
	{
		name: "loss-needs-all-ranks", rule: "waiting: a request without a pairing waits until all ranks of its prefill are gone",
		edits: []edit{{"engine/loss.go", "\tm.onPrefillLost(ev.Prefill, ev.Cause)\n", ""}},
	},
	{
		name: "own-rank-loss-ignored", rule: "waiting: a request without a pairing waits although a rank of its own server is lost",
		edits: []edit{{"engine/machine.go", "\t\tm.onRankLost(ev)\n", ""}},
	},
	{
		name: "loss-forgotten", rule: "waiting: a request without a contact address waits for a prefill instance that was lost before",
		edits: []edit{{"engine/contact.go", ` || m.parted[m.meant(q.from)] != nil)`, ")"}},
	},
	{
		name: "refused-dial-waited-for", rule: "waiting: a request waits although its prefill server is gone and refuses the dial",
		edits: []edit{{"engine/contact.go", "(hopeless || refused ||", "(hopeless || refused && false ||"}},
	},
}
