package ring

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/engine/checksum"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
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

func sumOf(t testing.TB, plan SumPlan, memory []byte) uint64 {
	sums := map[string]uint64{}
	for _, table := range plan.tables {
		o := SumOrder{Columns: plan.columns, Table: table.Table}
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
	}{{3, 2, 4, 1}, {3, 2, 4, 6}, {2, 1, 3, 132}, {2, 3, 1, 256}, {2, 1, 2, 1155}, {2*sumUnitsMost + 1, 2, 1, 4}, {2, piecesMost + 1, 1, 8}} {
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
		if got := sumOf(t, PlanSum(grant, pagesOf(order, c.layers, c.rows, c.rowBytes)), memory); got != want {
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
			m, plan := slices.Clone(clean), PlanSum(rdma.GrantID(noise(r, 16)), rows)
			if faults[name](m); (sumOf(t, plan, m) == sumOf(t, plan, clean)) != slices.Equal(m, clean) {
				t.Fatalf("%s: the sum is the same", name)
			}
		}
	}
	if sumOf(t, PlanSum(rdma.GrantID{1}, rows), clean) == sumOf(t, PlanSum(rdma.GrantID{2}, rows), clean) {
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
		plan, bytes := PlanSum(rdma.GrantID{}, rows), uint64(0)
		for _, table := range plan.tables {
			if bytes += table.bytes; table.Len() > piecesMost || len(table.Units) > sumUnitsMost*sumUnitBytes || table.bytes > SumBytesMost && table.Len() > 1 {
				t.Errorf("%+v: an order has %d pieces, %d bytes of units and %d bytes", c, table.Len(), len(table.Units), table.bytes)
			}
		}
		if want := uint64(c.tokens*c.layers) * 2 * c.rowBytes; len(plan.tables) != c.orders || bytes != want {
			t.Errorf("%+v: got %d orders with %d bytes, want %d bytes", c, len(plan.tables), bytes, want)
		}
	}
}

// summing drives the sums of one engine.
type summing struct {
	*Machine
	now    time.Time
	open   []SumOrder
	rooms  []uint64 // of all orders, in turn
	summed []Summed
}

var summingEngine = messages.Engine{Instance: "p"}

func newSumming() *summing { return &summing{Machine: New(Limits{}, nil), now: time.Unix(1, 0)} }

func (s *summing) step(ev Event) {
	for _, effect := range s.Step(s.now, ev) {
		if o, ok := effect.(SumOrder); ok {
			s.open, s.rooms = append(s.open, o), append(s.rooms, o.Room.Room)
		} else {
			s.summed = append(s.summed, effect.(Summed))
		}
	}
}

func (s *summing) ask(room uint64, orders int) {
	grant := rdma.GrantID{byte(room)}
	s.step(Sum{Engine: summingEngine, Room: messages.RoomID{Room: room}, Tag: rdma.Tag(room), Grant: grant, Plan: PlanSum(grant, pagesOf([]int{0}, orders*piecesMost, 1, 1))})
}

// answer answers the oldest order. change may alter the answer.
func (s *summing) answer(change func(*SumAnswer)) {
	a := s.open[0].Apply(func(uint64) []byte { return make([]byte, 1<<15) })
	if s.open = s.open[1:]; change != nil {
		change(&a)
	}
	s.step(Done{Engine: summingEngine, Sums: []SumAnswer{a}})
}

func (s *summing) wait(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(time.Second) {
		if due := s.Deadline(); !due.IsZero() && !s.now.Before(due) {
			s.step(Tick{})
		}
	}
}

func TestRoomsTakeTurnsAtFourOpenSums(t *testing.T) {
	s := newSumming()
	s.ask(1, 4)
	s.ask(1, 3)
	s.ask(2, 2)
	s.ask(3, 1)
	for len(s.open) > 0 {
		if len(s.open) > sumsOpenMost {
			t.Fatalf("got %d open orders", len(s.open))
		}
		s.answer(nil)
	}
	if got := fmt.Sprint(s.rooms); got != "[1 1 1 1 1 2 3 1 2 1]" || len(s.summed) != 4 || s.Open() != 0 {
		t.Errorf("got the orders %s, %d answers and %d things open", got, len(s.summed), s.Open())
	}
}

func TestNoSumIsOrderedAfterItsRoomHasEnded(t *testing.T) {
	for _, end := range []Event{Quiesce{Tag: 1}, Revoke{Grant: rdma.GrantID{1}}, Detach{Engine: summingEngine}} {
		s := newSumming()
		s.ask(1, 6)
		for s.step(end); len(s.open) > 0; {
			s.answer(nil)
		}
		if s.wait(2 * patience); len(s.rooms) != sumsOpenMost || len(s.summed) != 0 || s.Open() != 0 {
			t.Errorf("%T: got %d orders, the answers %v and %d things open", end, len(s.rooms), s.summed, s.Open())
		}
	}
}

func TestABadAnswerFailsOnlyItsOwnSum(t *testing.T) {
	for want, change := range map[string]func(*SumAnswer){
		"could not checksum its cache: out of bounds": func(a *SumAnswer) { a.Error = "out of bounds" },
		"bytes read of component k: got 0, want 2":    func(a *SumAnswer) { clear(a.Results) },
		"results: got 15 bytes, want 16384":           func(a *SumAnswer) { a.Results = a.Results[:15] },
	} {
		s := newSumming()
		s.ask(1, 2)
		s.ask(2, 1)
		for s.answer(change); len(s.open) > 0; {
			s.answer(nil)
		}
		if len(s.summed) != 2 || !strings.Contains(fmt.Sprint(s.summed[0].Err), want) || s.summed[1].Err != nil {
			t.Errorf("got %+v, want %q and then a sum", s.summed, want)
		}
	}
}

func TestASumWaitsAsLongAsItsEngineAnswersAnything(t *testing.T) {
	s := newSumming()
	s.ask(1, 1)
	for range 3 {
		s.wait(patience - time.Second)
		s.step(Done{Engine: summingEngine, Orders: []uint64{99}})
	}
	if s.wait(patience); len(s.summed) != 0 {
		t.Fatalf("got %+v before the engine was silent for %v", s.summed, patience)
	}
	s.wait(time.Second)
	if s.answer(nil); len(s.summed) != 1 || !errors.As(s.summed[0].Err, new(paths.Stall)) || !strings.Contains(s.summed[0].Err.Error(), summingEngine.String()) || s.Open() != 0 {
		t.Errorf("got %+v and %d things open, want one stall that names the engine", s.summed, s.Open())
	}
}

// BenchmarkSum sums shuffled pages on one core, beside a copy of the same pages.
func BenchmarkSum(b *testing.B) {
	const page, pages = 8192, 32768
	from, to, order := noise(rand.New(rand.NewPCG(1, 3)), pages*page), make([]byte, pages*page), rand.Perm(pages)
	plan := PlanSum(rdma.GrantID{}, pagesOf(order, 1, 16, 256))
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

func TestRoomsThatBeganBeforeAPauseDoNotLengthenIt(t *testing.T) {
	m, to := New(Limits{}, nil), messages.Engine{Instance: "d"}
	m.Step(time.Unix(0, 0), Attach{Engine: summingEngine, Memory: paths.Read([]*messages.Region{{Bytes: 32, SlotBytes: 16}})})
	for _, c := range []struct {
		from      messages.Engine
		at, since int64 // seconds
		want      time.Duration
	}{{to, 90, 0, 0}, {summingEngine, 100, 1, reprobeFirst}, {summingEngine, 105, 1, 0}, {summingEngine, 120, 21, 0}, {summingEngine, 121, 1, 4 * reprobeFirst}} {
		m.Step(time.Unix(c.at, 0), Tick{})
		damaged := &messages.RingDamaged{From: c.from.Ref(), To: to.Ref(), SinceMs: uint64(1000 * c.since)}
		var got time.Duration
		for _, e := range m.Step(time.Unix(c.at, 0), Received{Message: &messages.Ring{Body: &messages.Ring_Damaged{Damaged: damaged}}}) {
			got = e.(Probed).Pause
		}
		if got != c.want {
			t.Errorf("%+v: got a pause of %v", c, got)
		}
	}
}
