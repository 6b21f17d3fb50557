package field

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/harness"
)

// grid runs a room from each prefill instance to each decode instance. Each role has one node.
func grid(t *testing.T, prefill, decode []kv.Deployment) {
	t.Helper()
	withFixture(t, func(f *fixture) {
		var from, to []*side
		a, b := f.node("a"), f.node("b")
		for i, d := range prefill {
			from = append(from, f.side(fmt.Sprint("p", i), d, 8, true, a))
		}
		for i, d := range decode {
			to = append(to, f.side(fmt.Sprint("d", i), d, 8, false, b))
		}
		f.begin(from, to)
		for i, p := range from {
			for k, d := range to {
				r := f.room(p, d, harness.Ask{Room: uint64(1 + i*len(to) + k), Length: 75})
				if got := r.carry(time.Second); !got.Complete {
					t.Errorf("%+v to %+v: %s", prefill[i], decode[k], got.Cause)
				}
			}
		}
	})
}

// The sides split their layers into different pipeline stages, some with no layer in common. Each layer
// comes from the stage that holds it, and no source is freed while it is being read.
func TestOverlappingStagesExchangeTheirLayers(t *testing.T) {
	var all []kv.Deployment
	for _, pp := range []int{1, 2, 4} {
		for _, tp := range []int{1, 2} {
			all = append(all, kv.Deployment{Model: harness.ModelOf(8, 4, 16), PP: pp, TP: tp})
		}
	}
	grid(t, all, all)
}

// With fewer heads than ranks, heads are replicated, and only one replica is sent. The head count is the
// model's, not the heads per rank times the ranks.
func TestAReplicatedHeadIsSentOnce(t *testing.T) {
	of := func(tp int) kv.Deployment { return kv.Deployment{Model: harness.ModelOf(4, 2, 128), TP: tp} }
	grid(t, []kv.Deployment{of(4), of(8)}, []kv.Deployment{of(1), of(2)})
}

// The sides use different orders within a page, with equal and with different TP.
func TestPageLayoutsMayDiffer(t *testing.T) {
	of := func(tp int, order kv.Layout) kv.Deployment {
		return kv.Deployment{Model: harness.ModelOf(3, 8, 32), TP: tp, Layout: order}
	}
	grid(t, []kv.Deployment{of(2, kv.NHD), of(2, kv.HND)},
		[]kv.Deployment{of(4, kv.NHD), of(4, kv.HND), of(2, kv.NHD), of(2, kv.HND)})
}

// Decode has cached none, part or all of the prompt. Only the rest is sent, and no other byte changes. A
// rank with nothing to send is excused.
func TestACachedPrefixIsNotSent(t *testing.T) {
	withPair(t, 16, 64, func(f *fixture, p, d *side) {
		for i, wanted := range []uint64{10, 7, 1, 0} {
			r := f.room(p, d, harness.Ask{Room: uint64(1 + i), Prefix: (10 - wanted) * 16, Length: 160})
			if got := r.carry(time.Second); !got.Complete {
				t.Errorf("%d of 10 pages: %+v", wanted, got)
			}
		}
		ranks := []*harness.Member{p.on[0], f.node("q1")} // one rank writes the metadata, the other nothing
		q := f.side("q", kv.Deployment{Model: harness.SmallModel(), TP: 2}, 16, true, ranks...)
		if err := ranks[1].WaitPaired(f.Ctx(30*time.Second), "q", "d"); err != nil {
			t.Error(err)
		}
		r := f.begun(q, d, harness.Ask{Room: 9, Prefix: 160, Length: 160}, 0)
		time.Sleep(time.Second)
		r.compute(160)
		if got := r.end(time.Second); !got.Complete || r.sent[0].Excused == r.sent[1].Excused {
			t.Errorf("all is cached: %+v, and prefill %+v", got, r.sent)
		}
	})
}

// The router picks the prefill DP rank, and any decode rank can receive from it at any DP sizes. A
// nonexistent rank is refused with its number.
func TestDecodeReceivesFromTheRequestedDPRank(t *testing.T) {
	withFixture(t, func(f *fixture) {
		a, b := f.node("a"), f.node("b")
		m := harness.ModelOf(2, 2, 16)
		var from, to []*side
		for _, dp := range []int{4, 2} {
			from = append(from, f.side(fmt.Sprint("p", dp), kv.Deployment{Model: m, DP: dp}, 8, true, a))
		}
		for _, dp := range []int{2, 8} {
			to = append(to, f.side(fmt.Sprint("d", dp), kv.Deployment{Model: m, DP: dp}, 8, false, b))
		}
		f.begin(from, to)
		rng := rand.New(rand.NewPCG(3, 4))
		for i := range from {
			for n := range 24 {
				r := f.room(from[i], to[i], askOf(uint64(100*i+n+1), 40))
				r.fromDP, r.toDP = rng.IntN(from[i].layout.DP), n%to[i].layout.DP
				if got := r.carry(time.Second); !got.Complete {
					t.Errorf("prefill rank %d of %d to decode rank %d: %+v", r.fromDP, from[i].layout.DP, r.toDP, got)
				}
			}
			r := f.room(from[i], to[i], askOf(999, 40))
			r.fromDP = from[i].layout.DP
			if err := r.receive(); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("prefill dp rank is %d, instance p%d has dp size %d", r.fromDP, r.fromDP, r.fromDP)) {
				t.Errorf("a rank that is not there: %v", err)
			}
		}
	})
}
