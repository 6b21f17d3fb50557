package kv

import (
	"slices"
	"testing"
)

// With OpenRow, an incomplete last row is sent. Otherwise Unsent reports it, unless a Slot component carries
// its tokens.
func TestOpenRow(t *testing.T) {
	deployment := func(open bool, more ...Component) *Deployment {
		d := attentionOf(4, 8, 2)
		d.PageTokens = 16
		d.edit("v", func(c *Component) { c.RowTokens, c.OpenRow = 8, open })
		d.Model.Components = append(d.Model.Components, more...)
		return d
	}
	state := Component{Name: "v.open", Kind: Slot, Layers: []int{0, 1}, Heads: 8, HeadBytes: 8, DType: BF16, RowTokens: 8}
	for _, tc := range []struct {
		name   string
		d      *Deployment
		length uint64
		rows   uint64 // of v
		unsent []string
	}{
		{"with open_row", deployment(true), 1001, 126, nil},
		{"without open_row", deployment(false), 1001, 125, []string{"0-3"}},
		{"without open_row, and every row is full", deployment(false), 1000, 125, nil},
		{"a slot component carries some layers", deployment(false, state), 1001, 125, []string{"2-3"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := mustMatch(t, tc.d, tc.d)
			p, err := f.Pair(Route{}, Rank{}, Rank{}, 0, tc.length)
			if err != nil {
				t.Fatal(err)
			}
			n := slices.IndexFunc(p.Boxes, func(b Box) bool { return b.Component == "v" })
			if got := p.Boxes[n].Rows; got != tc.rows {
				t.Errorf("%d rows of v are sent, want %d", got, tc.rows)
			}
			if reported := len(f.Unsent(0)) > 0; reported != (tc.rows == 125) {
				t.Errorf("Unsent(0) reports unsent data: %v, want the opposite", reported)
			}
			var layers []string
			for range f.Unsent(tc.length) {
				layers = append(layers, FormatLayers(f.openLayers(tc.d.Model.component("v"))))
			}
			if !slices.Equal(layers, tc.unsent) {
				t.Errorf("unsent rows are on layers %q, want %q", layers, tc.unsent)
			}
		})
	}
	if f := MatchDeployments(deployment(true), deployment(false), 2, 2); f.Compatible() || f.Reasons()[0].Field != "open_row" {
		t.Errorf("one side sends the open row and the other does not: %v", f.Reasons())
	}
}

// Unsent reports an optional component that only one side has.
func TestOneSidedComponentsAreNamed(t *testing.T) {
	with := func(more ...Component) *Deployment {
		d := attentionOf(4, 8, 2)
		d.Model.Components = append(d.Model.Components, more...)
		return d
	}
	draft := func(name string, kind Kind, rowTokens uint32) Component {
		return Component{Name: name, Kind: kind, Layers: []int{9}, Heads: 8, HeadBytes: 8, DType: BF16, Optional: true, RowTokens: rowTokens}
	}
	k, v := draft("draft.k", Paged, 1), draft("draft.v", Paged, 1)
	for _, tc := range []struct {
		name            string
		prefill, decode *Deployment
		length          uint64
		want            []string // components
	}{
		{"on neither side", with(), with(), 0, nil},
		{"on both", with(k, v), with(v, k), 0, nil},
		{"on decode", with(), with(k, v), 0, []string{"draft.k, draft.v"}},
		{"on prefill", with(k, v), with(), 100, []string{"draft.k, draft.v"}},
		{"a different component on each side", with(k), with(v), 1, []string{"draft.k", "draft.v"}},
		{"rows that the request does not fill", with(draft("c", Paged, 4)), with(), 3, nil},
		{"rows that it fills", with(draft("c", Paged, 4)), with(), 4, []string{"c"}},
		{"state of an open group, and none is open", with(), with(draft("c.open", Slot, 8)), 8, nil},
		{"state of an open group", with(), with(draft("c.open", Slot, 8)), 9, []string{"c.open"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var got []string
			for _, r := range mustMatch(t, tc.prefill, tc.decode).Unsent(tc.length) {
				got = append(got, r.Component)
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("nothing carries %q, want %q", got, tc.want)
			}
		})
	}
}
