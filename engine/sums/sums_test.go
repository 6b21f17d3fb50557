package sums

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"kvferry/engine/checksum"
	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/transport/rdma"
)

// pagesOf returns some layers of k, in pages with dense rows of two heads.
func pagesOf(pages []int, layers int, rows, rowBytes uint64) []kv.Covered {
	c, page := kv.Covered{}, 2*rows*rowBytes
	for i, p := range pages {
		c.Units = append(c.Units, kv.CoveredUnit{Page: uint32(p), First: uint32(i) * uint32(rows)})
	}
	for l := range layers {
		c.Tensors = append(c.Tensors, kv.CoveredTensor{
			Component: "k", Layer: l, Offset: uint64(l*len(pages)) * page, UnitStride: page,
			Bytes: rowBytes, Rows: rows, RowStride: 2 * rowBytes, Heads: 2, HeadStride: rowBytes,
		})
	}
	return []kv.Covered{c}
}

func sumOf(t testing.TB, plan Plan, memory []byte) uint64 {
	sums := map[string]uint64{}
	for _, table := range plan.tables {
		o := Order{Columns: plan.columns, Table: table.Table}
		if err := table.addTo(sums, o.Apply(func(uint64) []byte { return memory }).Results); err != nil {
			t.Fatal(err)
		}
	}
	return sums["k"]
}

func noise(r *rand.Rand, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}

func TestASumFollowsItsDefinitionHoweverItIsCut(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for _, c := range []struct {
		pages, layers  int
		rows, rowBytes uint64
	}{{3, 2, 4, 1}, {3, 2, 4, 6}, {2, 1, 3, 132}, {2, 3, 1, 256}, {2, 1, 2, 1155}, {2*unitsMost + 1, 2, 1, 4}, {2, packing.PiecesMost + 1, 1, 8}} {
		grant, order := rdma.GrantID{byte(r.Uint32())}, r.Perm(c.pages)
		page := int(2 * c.rows * c.rowBytes)
		memory, columns, want := noise(r, c.layers*c.pages*page), checksum.Columns(grant), uint64(0)
		for l := range c.layers {
			line := checksum.Key(grant, 0, l)
			for _, p := range order {
				for row := range slices.Chunk(memory[(l*c.pages+p)*page:][:page], int(c.rowBytes)) {
					for bytes := range slices.Chunk(row, 256) {
						padded := append(slices.Clone(bytes), make([]byte, 3)...)
						for at := 0; at < len(bytes); at += 4 {
							want += (checksum.Mix(line) | 1) * uint64(binary.LittleEndian.Uint32(columns[at:])) * uint64(binary.LittleEndian.Uint32(padded[at:]))
						}
						line++
					}
				}
			}
		}
		if got := sumOf(t, NewPlan(grant, pagesOf(order, c.layers, c.rows, c.rowBytes)), memory); got != want {
			t.Errorf("%+v: got %x, want %x", c, got, want)
		}
	}
}

func TestASumSeesTheFaultsThatCachesHave(t *testing.T) {
	const page = 8192
	r := rand.New(rand.NewPCG(1, 2))
	swap := func(m []byte, a, b, n int) {
		keep := slices.Clone(m[a:][:n])
		copy(m[a:][:n], m[b:][:n])
		copy(m[b:], keep)
	}
	line := func() int { return r.IntN(64) * 256 }
	faults := map[string]func(m []byte){
		"one bit":                  func(m []byte) { m[r.IntN(4*page)] ^= 1 << r.IntN(8) },
		"two top bits of a line":   func(m []byte) { l := line(); m[l+r.IntN(64)*4+3] ^= 128; m[l+r.IntN(64)*4+3] ^= 128 },
		"two top bits of a column": func(m []byte) { c := r.IntN(64)*4 + 3; m[line()+c] ^= 128; m[line()+c] ^= 128 },
		"a rectangle of top bits": func(m []byte) {
			a, b, c, d := line(), line(), r.IntN(64)*4+3, r.IntN(64)*4+3
			for _, at := range []int{a + c, a + d, b + c, b + d} {
				m[at] ^= 128
			}
		},
		"swapped layers":      func(m []byte) { swap(m, 0, 2*page, 2*page) },
		"swapped pages":       func(m []byte) { swap(m, 0, page, page) },
		"swapped heads":       func(m []byte) { l := r.IntN(32) * 512; swap(m, l, l+256, 256) },
		"swapped words":       func(m []byte) { swap(m, r.IntN(page/2)*4, r.IntN(page/2)*4, 4) },
		"a zeroed page":       func(m []byte) { clear(m[:page]) },
		"64 stale bytes":      func(m []byte) { copy(m[r.IntN(256)*64:][:64], m[2*page+r.IntN(64)*64:]) },
		"rows shifted by one": func(m []byte) { copy(m[512:page], m) },
	}
	clean, rows := noise(r, 4*page), pagesOf([]int{1, 0}, 2, 16, 256)
	for _, name := range slices.Sorted(maps.Keys(faults)) {
		for range 200 {
			m, plan := slices.Clone(clean), NewPlan(rdma.GrantID(noise(r, 16)), rows)
			if faults[name](m); (sumOf(t, plan, m) == sumOf(t, plan, clean)) != slices.Equal(m, clean) {
				t.Fatalf("%s: the sum is the same", name)
			}
		}
	}
	if sumOf(t, NewPlan(rdma.GrantID{1}, rows), clean) == sumOf(t, NewPlan(rdma.GrantID{2}, rows), clean) {
		t.Error("the sum of one grant fits another")
	}
}

func TestLongPromptsTakeOneOrderForEach256MiB(t *testing.T) {
	for _, c := range []struct {
		tokens, pageTokens, layers, orders int
		rowBytes                           uint64
	}{
		{8192, 16, 160, 3, 256},          // Llama-70B, TP 4: 640 MiB
		{128 << 10, 1, 160, 41, 256},     // 10 GiB in pages of one token
		{128 << 10, 1, 2, 9, 64},         // the units bind
		{16, 16, 1500, 2, 256},           // the pieces bind
		{1024, 1024, 48, 2, 4 << 10},     // one slot of state has more than an order
		{1 << 20, 1 << 20, 2, 2, 1 << 8}, // so has one piece
	} {
		rows := pagesOf(rand.Perm(c.tokens/c.pageTokens), c.layers, uint64(c.pageTokens), c.rowBytes)
		plan, bytes := NewPlan(rdma.GrantID{}, rows), uint64(0)
		for _, table := range plan.tables {
			if bytes += table.bytes; table.Len() > packing.PiecesMost || len(table.Units) > unitsMost*listedBytes || table.bytes > BytesMost && table.Len() > 1 {
				t.Errorf("%+v: an order has %d pieces, %d bytes of units and %d bytes", c, table.Len(), len(table.Units), table.bytes)
			}
		}
		if want := uint64(c.tokens*c.layers) * 2 * c.rowBytes; len(plan.tables) != c.orders || bytes != want {
			t.Errorf("%+v: got %d orders with %d bytes, want %d bytes", c, len(plan.tables), bytes, want)
		}
	}
}

// BenchmarkSum sums shuffled pages on one core, beside a copy of the same pages.
func BenchmarkSum(b *testing.B) {
	const page, pages = 8192, 32768
	from, to, order := noise(rand.New(rand.NewPCG(1, 3)), pages*page), make([]byte, pages*page), rand.Perm(pages)
	plan := NewPlan(rdma.GrantID{}, pagesOf(order, 1, 16, 256))
	b.Run("sum", func(b *testing.B) {
		for b.SetBytes(pages * page); b.Loop(); {
			sumOf(b, plan, from)
		}
	})
	b.Run("copy", func(b *testing.B) {
		for b.SetBytes(pages * page); b.Loop(); {
			for i, p := range order {
				copy(to[order[pages-1-i]*page:][:page], from[p*page:])
			}
		}
	})
}
