package verbs_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma/verbs"
)

// A seed draws two hosts, their requests, and faults of ports. One rail works at any time, so no request may fail.
// Every fourth seed draws pauses of the network instead, which may fail none either.
// The seed does not fix the order of goroutines, so a failure may need several runs to come again.
func TestSeededHosts(t *testing.T) {
	first, last := harness.Seeds(t, 24)
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			extent.Few(t)
			t.Cleanup(func() {
				if t.Failed() {
					t.Logf("to repeat: KVFERRY_SEEDS=%d go test ./transport/rdma/verbs -run TestSeededHosts -count 20", seed)
				}
			})
			d := draws{rand.New(rand.NewPCG(seed, 0))}
			if seed%4 == 0 {
				onHosts(t, d.pausedSetup(), d.runPauses)
				return
			}
			kept := d.IntN(verbs.HostRails)
			s := setup{Wiring: d.wiring(), Prefill: d.server(kept), Decode: d.server(kept), DecodeDials: d.oneIn(2)}
			s.Settings.AllCards = d.oneIn(2)
			onHosts(t, s, func(h *hosts) { d.run(h, kept) })
		})
	}
}

type draws struct{ *rand.Rand }

func (d draws) oneIn(n int) bool { return d.IntN(n) == 0 }

func oneOf[T any](d draws, all ...T) T { return all[d.IntN(len(all))] }

// duration is as likely to have any order of magnitude between its bounds.
func (d draws) duration(least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), d.Float64()))
}

// rails returns no rail, few or many, but never kept.
func (d draws) rails(kept int) []int {
	share := oneOf(d, 0, 0, 0, 0.15, 0.15, 0.7)
	return slices.DeleteFunc(slices.Clone(all8), func(rail int) bool { return d.Float64() >= share || rail == kept })
}

func (d draws) wiring() verbs.Wiring {
	return verbs.Wiring{
		Plan:     oneOf(d, verbs.OneInfiniBand, verbs.SubnetPerRail, verbs.OneSubnet, verbs.SubnetPerHost),
		Crossing: oneOf(d, verbs.Routed, verbs.Silent, verbs.Unresolved),
		SetUp:    d.oneIn(2),
	}
}

// server returns a host whose card on the rail kept works, though it may refuse GPUs.
func (d draws) server(kept int) server {
	p := verbs.Pod{Lacks: d.rails(kept), Virtual: d.oneIn(5), Down: d.rails(kept), ChunkBytes: oneOf(d, 0, 32<<10), OnlyNear: d.oneIn(8)}
	if d.oneIn(3) {
		p.FirstName = d.IntN(verbs.HostRails)
	}
	if d.oneIn(3) {
		p.Slow = d.rails(kept)
	}
	if d.oneIn(3) {
		p.Dropping = d.rails(kept)
	}
	if d.oneIn(2) {
		p.Refusing = d.rails(-1)
	}
	p.Hidden = d.oneIn(3)
	p.Mapped = d.oneIn(2) // also if the card is not in use
	p.Hopper, p.Loopless = d.oneIn(2), d.rails(-1)
	return server{p, d.Perm(verbs.HostRails)[:oneOf(d, 1, 1, 2, 2, 2, 4, 4, 8)]}
}

// run moves a few rounds of requests. Faults begin and end before each round and during it, except on the rail
// kept, which changes between some rounds.
func (d draws) run(h *hosts, kept int) {
	h.waitPaired()
	for range 5 {
		if next := d.IntN(verbs.HostRails); d.oneIn(2) && h.prefill.uses(next) && h.decode.uses(next) {
			kept = next
			h.cluster.Log.Info(fmt.Sprintf("TEST: rail %d works from now on", kept))
			for _, x := range []*side{h.prefill, h.decode} {
				x.SetDown(kept, false)
				x.SetDropping(kept, false)
			}
			time.Sleep(d.duration(time.Millisecond, 5*time.Second))
		}
		var faults sync.WaitGroup
		for range d.IntN(4) {
			x, rails := oneOf(d, h.prefill, h.decode), append(d.rails(kept), (kept+1+d.IntN(verbs.HostRails-1))%verbs.HostRails)
			silently, begins, after := d.oneIn(2), !d.oneIn(3), d.duration(200*time.Microsecond, oneOf(d, 5*time.Millisecond, 5*time.Second))
			faults.Go(func() {
				time.Sleep(after)
				h.cluster.Log.Info(fmt.Sprintf("TEST: node %s, rails %v: fault %t, silently %t", x.node.Self(), rails, begins, silently))
				for _, rail := range rails {
					if silently {
						x.SetDropping(rail, begins)
					} else {
						x.SetDown(rail, begins)
					}
				}
			})
		}
		pages := make([]int, 1+d.IntN(3))
		for i := range pages {
			pages[i] = 1 + d.IntN(poolPages/3)
		}
		h.cluster.Log.Info(fmt.Sprintf("TEST: requests of %v pages", pages))
		h.move(pages...)
		faults.Wait()
		time.Sleep(d.duration(time.Millisecond, time.Minute))
	}
}

// uses reports whether a node has a card on a rail, and does not leave it out for its rate.
func (x *side) uses(rail int) bool {
	return !slices.Contains(x.Lacks, rail) && !slices.Contains(x.Slow, rail)
}

// The only cards with keys for the memory fail in a pause, and are tried again later than other cards. That order of events
// comes in about one run of three.
func TestAPauseDelaysTheOnlyCardsWithKeys(t *testing.T) {
	extent.Slow(t)
	for range harness.Fewer(12) {
		d := draws{rand.New(rand.NewPCG(84, 0))}
		onHosts(t, d.pausedSetup(), d.runPauses)
	}
}
