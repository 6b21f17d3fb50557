package field

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// A burst reaches the two sides in different orders. The ranks of one side see the same order with
// different delays, and their pools hold few rooms. Ranks that allocated pages to different rooms would
// deadlock until the rooms time out.
func TestRanksOfAnInstanceDoNotWaitForEachOther(t *testing.T) {
	extent.Long(t, "hundreds of rooms of up to 8 ranks")
	cases := []struct {
		prefill, decode           int    // ranks
		prefillRooms, decodeRooms uint32 // rooms that fit a rank's pool
		seed                      uint64
	}{{1, 2, 8, 8, 1}, {2, 2, 8, 8, 5}, {2, 2, 16, 2, 1}, {4, 1, 1, 16, 3}, {4, 1, 1, 16, 6}, {8, 1, 2, 16, 8}}
	for _, c := range cases[:harness.Fewer(uint64(len(cases)))] {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				const requests, tokens, wait = 96, 64, 20 * time.Second
				nodes := func(name string, n int) (ms []*harness.Member) {
					for i := range n {
						ms = append(ms, f.node(fmt.Sprint(name, i)))
					}
					return ms
				}
				m := harness.ModelOf(1, 2, 16)
				p := f.side("p", kv.Deployment{Model: m, TP: c.prefill}, c.prefillRooms*tokens/16, true, nodes("p", c.prefill)...)
				d := f.side("d", kv.Deployment{Model: m, TP: c.decode}, c.decodeRooms*tokens/16, false, nodes("d", c.decode)...)
				f.begin([]*side{p}, []*side{d})
				rng := rand.New(rand.NewPCG(c.seed, 7))
				var all sync.WaitGroup
				for _, s := range []*side{p, d} {
					order := rng.Perm(requests)
					for i := range s.engines {
						late := time.Duration(rng.IntN(20000)) * time.Microsecond
						all.Go(func() {
							time.Sleep(late)
							for _, n := range order {
								time.Sleep(10 * time.Microsecond)
								all.Go(func() {
									r := f.room(p, d, harness.Ask{Room: uint64(n + 1), Length: tokens, Wait: wait})
									if got, err := r.runRank(s == p, i); err != nil || !got.Complete {
										t.Errorf("room %d, %s rank %d: %v, %+v", r.Room, s.name, i, err, got)
									}
								})
							}
						})
					}
				}
				all.Wait()
			})
		})
	}
}

// runRank runs the room on one engine. Prefill computes for 50 ms, and decode holds its pages for 50 ms.
func (r *attempt) runRank(prefill bool, i int) (node.Result, error) {
	const busy, within = 50 * time.Millisecond, 3 * time.Minute
	if prefill {
		if err := r.sendOn(i); err != nil {
			return node.Result{}, err
		}
		time.Sleep(busy)
		r.compute(r.Length)
		r.endSends(within)
		return r.sent[0], nil
	}
	if err := r.receiveOn(i); err != nil {
		return node.Result{}, err
	}
	got := r.wait1(r.receives[0].Wait, within)
	if got.Complete {
		r.check(0)
	}
	time.Sleep(busy)
	r.receives[0].Free()
	return got, nil
}
