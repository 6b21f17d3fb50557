package kv

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// A turn of 4 rows is stored contiguously and copied in one piece. Rows are one byte long, so an offset
// equals a row number.
func TestTurnsOfSeveralRows(t *testing.T) {
	row := Component{Name: "latent", Layers: []int{0}, Heads: 1, HeadBytes: 1}
	split, _ := InTurns(4)
	whole, turns, single := declared(1, 8, row), declared(1, 8, row).withSplit(2, split), declared(1, 8, row).withSplit(2, Interleaved)
	for _, tc := range []struct {
		name             string
		decode           *Deployment
		writer, rank     int
		prefill          *Deployment
		length           uint64
		wantFrom, wantTo []uint64
		copies           int
	}{
		{"rank 0 has the first turn", turns, 0, 0, whole, 14, []uint64{0, 1, 2, 3, 8, 9, 10, 11}, []uint64{0, 1, 2, 3, 4, 5, 6, 7}, 2},
		{"rank 1 has the second turn and the incomplete last turn", turns, 0, 1, whole, 14, []uint64{4, 5, 6, 7, 12, 13}, []uint64{0, 1, 2, 3, 4, 5}, 2},
		{"turns of 4 to turns of 1", single, 0, 1, turns, 14, []uint64{1, 3, 5, 7}, []uint64{0, 1, 4, 5}, 2},
		{"turns of 1 to turns of 4", turns, 1, 1, single, 14, []uint64{2, 3, 6}, []uint64{1, 3, 5}, 2},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := pairOf(t, tc.prefill, tc.decode, Rank{CP: tc.writer}, Rank{CP: tc.rank}, tc.length)
			source, target := AllTokens(PageTable{Pages: []uint32{0, 1}}, 0), AllTokens(PageTable{Pages: []uint32{0}}, 0)
			if tc.prefill != whole {
				source = target
			}
			c := Chunk{To: tc.length, Last: true, Source: source}
			from, to := moved(t, p, c, &target)
			slices.Sort(from)
			slices.Sort(to)
			if !slices.Equal(from, tc.wantFrom) || !slices.Equal(to, tc.wantTo) {
				t.Errorf("rows %v go to %v, want %v to %v", from, to, tc.wantFrom, tc.wantTo)
			}
			if copies, err := p.Copies(c, &target); err != nil || len(copies) != tc.copies {
				t.Errorf("%d copies (%v), want %d", len(copies), err, tc.copies)
			}
		})
	}
}

func TestSplitNames(t *testing.T) {
	for name, turn := range map[string]uint32{"copies": 0, "pages": 0, "tokens": 1, "tokens/1": 1, "tokens/16": 16, "tokens/65536": 65536} {
		s, err := ParseSplit(name)
		if err != nil || s.Turn() != turn || !s.Known() {
			t.Errorf("%s is %v (%v), want turns of %d", name, s, err, turn)
		}
		if again, err := ParseSplit(s.String()); again != s || err != nil {
			t.Errorf("%s is called %v", name, s)
		}
	}
	for _, name := range []string{"", "heads", "tokens/0", "tokens/48", "tokens/131072", "pages/2", "tokens/"} {
		if s, err := ParseSplit(name); err == nil || !strings.Contains(err.Error(), "want copies, pages, tokens, or tokens/N") {
			t.Errorf("%q is %v (%v), want an error with all names", name, s, err)
		}
	}
	known := 0
	for s := range 256 {
		if Split(s).Known() {
			known++
		}
	}
	if known != 2+17 {
		t.Errorf("%d splits are known, want copies, pages and 17 turns", known)
	}
}

func TestInvalidTurnsAreRejected(t *testing.T) {
	row := Component{Name: "latent", Layers: []int{0}, Heads: 1, HeadBytes: 1}
	in := func(page, turn uint32) *Deployment {
		s, _ := InTurns(turn)
		return declared(1, page, row).withSplit(2, s)
	}
	for _, tc := range []struct {
		name            string
		prefill, decode *Deployment
		want            string
	}{
		{"pages of half a turn", in(16, 16), in(16, 32), "decode: rank dp 0 pp 0 cp 0 tp 0: component \"latent\": pages hold 16 rows, and cp ranks take turns of 32"},
		{"turns of very different lengths", in(512, 1), in(512, 512), "turns of 1 rows on prefill and 512 on decode"},
	} {
		f := MatchDeployments(tc.prefill, tc.decode, 2, 2)
		if f.Compatible() || !strings.Contains(f.Reasons()[0].Text, tc.want) {
			t.Errorf("%s: %v, want %q", tc.name, f.Reasons(), tc.want)
		}
	}
}

// sequence agrees with a loop that tests each row.
func TestSequenceMatchesASimpleLoop(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		number := func(name string, lo, hi uint64) uint64 { return rapid.Uint64Range(lo, hi).Draw(t, name) }
		step := number("step", 1, 12)
		width := number("width", 1, step)
		phase := number("phase", 0, step-width)
		lo := number("from", 0, 40)
		hi := number("to", lo, 60)
		r := sequence(lo, hi, phase, step, width)
		from, to := number("cut from", 0, 60), number("cut to", 0, 60)
		for _, tc := range []struct {
			name   string
			rows   rows
			lo, hi uint64
		}{{"whole", r, lo, hi}, {"cut", r.within(from, to), max(lo, from), min(hi, to)}} {
			var want []uint64
			for row := tc.lo; row < tc.hi; row++ {
				if row >= phase && (row-phase)%step < width {
					want = append(want, row)
				}
			}
			if got := tc.rows.count(); got != uint64(len(want)) {
				t.Fatalf("%s %+v has %d rows, want %v", tc.name, tc.rows, got, want)
			}
			if len(want) > 0 && (tc.rows.lo != want[0] || tc.rows.hi != want[len(want)-1]+1) {
				t.Fatalf("%s %+v, want %v", tc.name, tc.rows, want)
			}
		}
	})
}
