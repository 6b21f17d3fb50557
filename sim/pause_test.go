package sim

import "testing"

// Beyond the share of stalled requests, prefill may fail a request whose grant a pause holds back. The rule no-fact would report that.
func TestTheRequestsOfAPauseStayWithinTheShareOfStalledRequests(t *testing.T) {
	for seed := range uint64(2000) {
		p := draw(newRand(seed))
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
					needed[space] += pausedMost * n
					if most := stalledMost(int(pools[i].Pages)); tokens == 0 || needed[space] > most {
						t.Fatalf("seed %d, %s: requests of %d tokens need %d pages, want 1 to %d", seed, instance, tokens, needed[space], most)
					}
				}
			}
		}
	}
}
