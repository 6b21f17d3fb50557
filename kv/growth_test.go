package kv

import (
	"testing"
	"time"

	testextent "kvferry/tests/support/extent"
)

// Finding the boxes of one rank must not scan all other ranks.
func TestTenTimesTheRanksTakeTenTimesTheTime(t *testing.T) {
	testextent.Rare(t, "plans for many ranks")
	for _, tc := range []struct {
		name string
		of   func(n int) *Deployment
	}{
		{"tp", func(n int) *Deployment { return attentionOf(1, n, n) }},
		{"pp", func(n int) *Deployment {
			d := attentionOf(n, 1, 1)
			d.PP = n
			return d
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			const few, times = 1_000, 10
			took := func(n int) time.Duration {
				d, least := tc.of(n), time.Hour
				for range 2 { // other processes may disturb one run
					begin := time.Now()
					f := MatchDeployments(d, d, 1, 1)
					f.Warnings()
					least = min(least, time.Since(begin))
					if !f.Compatible() {
						t.Fatal(f.Reasons())
					}
				}
				return least
			}
			small, large := took(few), took(few*times)
			if large > 4*times*small {
				t.Errorf("%d ranks take %v, and %d times as many %v", few, small, times, large)
			}
		})
	}
}

// A model with too many components is rejected before any component is checked or laid out.
func TestTooManyComponentsAreRefusedByTheirNumber(t *testing.T) {
	d := attentionOf(1, 1, 1)
	c := d.Model.Components[0]
	d.Model.Components = nil
	for range maxComponents + 1 {
		d.Model.Components = append(d.Model.Components, c) // checking these would report duplicate names
	}
	const want = "model: components is 257, want 1 to 256"
	if rs := d.Malformed(); len(rs) != 1 || rs[0].Text != want {
		t.Errorf("%v, want %s", rs, want)
	}
	i := &Instance{Model: d.Model}
	if rs := i.Validate(); len(rs) != 1 || rs[0].Text != want {
		t.Errorf("%v, want %s", rs, want)
	}
	if rs := Match(i, i).Reasons(); len(rs) != 2 || rs[0].Text != "decode: "+want {
		t.Errorf("reasons are %v, want one per side about the component count", rs)
	}
}
