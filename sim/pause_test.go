package sim

import "testing"

// Beyond the share of stalled requests, prefill may fail a request whose grant a pause holds back. The rule no-fact would report that.
func TestTheRequestsOfAPauseStayWithinTheShareOfStalledRequests(t *testing.T) {
	for seed := range uint64(2000) {
		p := draw(newRand(seed))
		p.sheds = true
		prefills := p.prefills
		if p.bothRoles {
			prefills = append(prefills, backPrefillName)
		}
		for _, instance := range prefills {
			layout, tokens := p.layout(instance, false), p.pausedTokens(instance)
			for _, e := range layout.Engines {
				pools := layout.Pools(e.Rank)
				needed := make([]int, len(pools))
				for i, space := range p.groups(instance).spaces(pools) {
					_, n := pools[i].Need(0, tokens)
					needed[space] += requestsPerPause * n
					if most := stalledMost(int(pools[i].Pages)); tokens == 0 || needed[space] > most {
						t.Fatalf("seed %d, %s: requests of %d tokens need %d pages, want 1 to %d", seed, instance, tokens, needed[space], most)
					}
				}
			}
		}
	}
}

// In this run, three requests would fill a pool of six pages, and the pause cuts one of prefill's stages off from decode.
func TestAPauseFailsNoRequestOfASmallPool(t *testing.T) {
	r := Run(179908778759420, Options{})
	if r.Failed != nil {
		t.Error(r.Failed)
	}
}
