package demo

import (
	"io"
	"testing"

	"kvferry/kv/kvfile"
)

// kvfile.ParseShort cannot express these deployments. They have keys and values in one tensor, pages
// grouped by head, interleaving in groups of rows, and a partly filled last row.
func TestLayoutsWithoutAShortFormArrive(t *testing.T) {
	deployment := func(kv, rest string) string {
		return `model:
  id: odd
  components:
    - {name: k, kind: paged, layers: 4, heads: 4, head_bytes: 64, dtype: bf16` + kv + `}
    - {name: v, kind: paged, layers: 4, heads: 4, head_bytes: 32, dtype: bf16` + kv + `}
    - {name: groups, kind: paged, layers: 4, heads: 4, head_bytes: 32, dtype: uint8, row_tokens: 8, open_row: true}
` + rest
	}
	beside := `, tensor: kv, layout: "layer,head,page,row,part"`
	for _, tc := range []struct{ name, prefill, decode string }{
		{"interleaved by 2 and by 4", deployment(beside, "parallel: {tp: 2, cp: 2, cp_split: tokens/2}\npage_tokens: 32"),
			deployment("", "parallel: {cp: 3, cp_split: tokens/4}\npage_tokens: 64\nlayout: hnd")},
		{"page ranges to interleaved rows", deployment("", "parallel: {cp: 2, cp_split: pages}\npage_tokens: 16"),
			deployment(beside, "parallel: {tp: 4, cp: 2, cp_split: tokens/2}\npage_tokens: 16")},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p, err := kvfile.Parse("prefill", []byte(tc.prefill))
			if err != nil {
				t.Fatal(err)
			}
			d, err := kvfile.Parse("decode", []byte(tc.decode))
			if err != nil {
				t.Fatal(err)
			}
			s, err := NewPlan(Config{Rooms: 20, Scale: 0.02, Seed: 5, DecodeInstances: 1, Notes: io.Discard, Progress: io.Discard}, p, d, 600<<20)
			if err != nil {
				t.Fatal(err)
			}
			r, err := runFake(t, s, newFakeCluster())
			if err != nil {
				t.Fatal(err)
			}
			if r.Rooms != 20 || r.Failed != 0 || r.WrongBytes != 0 {
				t.Errorf("%+v", r)
			}
		})
	}
}
