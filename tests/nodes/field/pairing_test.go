package field

import (
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// expectMismatch requires both sides to report a mismatch that contains every text in want, and decode
// to refuse a room.
func (f *fixture) expectMismatch(from, to *side, want ...string) {
	f.T.Helper()
	for _, m := range []*harness.Member{from.on[0], to.on[0]} {
		err := m.WaitPaired(f.Ctx(10*time.Second), from.name, to.name)
		for _, text := range append(want, "mismatched") {
			if err == nil || !strings.Contains(err.Error(), text) {
				f.T.Errorf("%s: %s and %s: got %v, want %q in it", m.Self(), from.name, to.name, err, text)
			}
		}
	}
	if err := f.room(from, to, askOf(1<<20, 40)).receive(); err == nil {
		f.T.Errorf("a room of %s and %s was opened", from.name, to.name)
	}
}

// One side has bf16 in 32768-byte pages, the other fp8 in pages of half that size. The pair is refused,
// and the error names both types. Nothing is written, and prefill still serves a matching instance.
func TestDifferentElementTypesAreRefused(t *testing.T) {
	withFixture(t, func(f *fixture) {
		wide, narrow := harness.ModelOf(1, 8, 256), harness.ModelOf(1, 8, 128) // in pages of 16 tokens
		for i := range narrow.Components {
			narrow.Components[i].DType = kv.FP8E4M3
		}
		p := f.side("p", kv.Deployment{Model: wide}, 64, true)
		d := f.side("d", kv.Deployment{Model: narrow}, 64, false)
		good := f.side("good", kv.Deployment{Model: wide}, 64, false)
		f.begin([]*side{p}, []*side{good})
		f.expectMismatch(p, d, "bf16", "fp8_e4m3", "256", "128")
		for i, pages := range []uint64{4, 64} {
			if got := f.room(p, good, askOf(uint64(2*i+1), 16*pages)).carry(time.Second); !got.Complete {
				t.Errorf("a decode instance that fits: %+v", got)
			}
		}
	})
}

// During a rolling model upgrade, instances pair only if they have the same revision. A refusal names
// both revisions. No request is lost.
func TestARollingUpgradePairsOnlyEqualRevisions(t *testing.T) {
	extent.Rare(t, "many nodes")
	withFixture(t, func(f *fixture) {
		of := func(change func(*kv.Model)) kv.Deployment {
			m := harness.ModelOf(2, 2, 16)
			m.Revision = "2025-11"
			change(&m)
			return kv.Deployment{Model: m}
		}
		old := of(func(*kv.Model) {})
		rolled := of(func(m *kv.Model) { m.Revision = "2026-01" })
		draft := of(func(m *kv.Model) {
			c := m.Components[0]
			c.Name = "draft.k"
			m.Components = append(m.Components, c)
		})
		a, b, c, d := f.node("a"), f.node("b"), f.node("c"), f.node("d")
		p := []*side{f.side("p0", old, 32, true, a), f.side("p1", old, 32, true, b)}
		q := []*side{f.side("d0", old, 32, false, c), f.side("d1", old, 32, false, d)}
		f.begin(p, q)
		stops := []func() int{f.keepBusy(p[0], q[0]), f.keepBusyFrom(2<<30, p[1], q[1])}
		p2 := []*side{f.side("p2", rolled, 32, true, a), f.side("p3", rolled, 32, true, b)}
		q2 := []*side{f.side("d2", rolled, 32, false, c), f.side("d3", rolled, 32, false, d)}
		for i := range p2 {
			if err := a.WaitPaired(f.Ctx(10*time.Second), "p2", q2[i].name); err != nil {
				t.Error(err)
			}
			f.expectMismatch(p[i], q2[i], "revision", "2025-11", "2026-01")
			f.expectMismatch(p2[i], q[i], "revision", "2026-01", "2025-11")
			if got := f.room(p2[i], q2[i], askOf(uint64(10+i), 40)).carry(time.Second); !got.Complete {
				t.Errorf("the new revision: %+v", got)
			}
		}
		f.expectMismatch(p[0], f.side("d4", draft, 32, false, c), "draft.k")
		for _, stop := range stops {
			if n := stop(); n < 2 {
				t.Errorf("only %d rooms of the old revision meanwhile", n)
			}
		}
	})
}
