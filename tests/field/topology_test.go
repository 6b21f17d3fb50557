package field

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/harness"
)

// grid carries a room between each prefill and each decode instance: all of a side are on
// one node.
func grid(t *testing.T, prefill, decode []kv.Deployment) {
	t.Helper()
	inField(t, func(f *field) {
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

// B06: stages of unlike cuts meet, some without a layer in common. That is no error, each
// layer comes from who has it, and no source is given back while a stage still reads.
func TestFieldB06StagesThatOverlapExchangeTheirLayers(t *testing.T) {
	var all []kv.Deployment
	for _, pp := range []int{1, 2, 4} {
		for _, tp := range []int{1, 2} {
			all = append(all, kv.Deployment{Model: harness.ModelOf(8, 4, 16), PP: pp, TP: tp})
		}
	}
	grid(t, all, all)
}

// B16: where there are fewer heads than ranks, ranks hold copies. One of them sends, and
// the heads are those of the model, not of a rank times the ranks.
func TestFieldB16CopiesOfAHeadAreSentOnce(t *testing.T) {
	of := func(tp int) kv.Deployment { return kv.Deployment{Model: harness.ModelOf(4, 2, 128), TP: tp} }
	grid(t, []kv.Deployment{of(4), of(8)}, []kv.Deployment{of(1), of(2)})
}

// B17: the two sides order the inside of a page in their own way, with equal and with
// unlike TP.
func TestFieldB17PageInnerOrdersMayDiffer(t *testing.T) {
	of := func(tp int, order kv.Layout) kv.Deployment {
		return kv.Deployment{Model: harness.ModelOf(3, 8, 32), TP: tp, Layout: order}
	}
	grid(t, []kv.Deployment{of(2, kv.NHD), of(2, kv.HND)},
		[]kv.Deployment{of(4, kv.NHD), of(4, kv.HND), of(2, kv.NHD), of(2, kv.HND)})
}

// B23: decode has some of the prompt already, all of it, or none. What comes is the tail,
// nothing else of its pages changes, and where it needs nothing the source is free at once.
func TestFieldB23WhatDecodeHasIsNotSent(t *testing.T) {
	plain(t, 16, 64, func(f *field, p, d *side) {
		for i, wanted := range []uint64{10, 7, 1, 0} {
			r := f.room(p, d, harness.Ask{Room: uint64(1 + i), Prefix: (10 - wanted) * 16, Length: 160})
			if got := r.carry(time.Second); !got.Complete {
				t.Errorf("%d of 10 pages: %+v", wanted, got)
			}
		}
		ranks := []*harness.Member{p.on[0], f.node("q1")} // of two, one has a record to write and the other nothing at all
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

// B27: the router picks the prefill rank. Decode meets that one, whatever its own rank and
// however many there are on either side; one that does not exist is refused by its number.
func TestFieldB27ARoomMeetsTheRankThatComputedIt(t *testing.T) {
	inField(t, func(f *field) {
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
