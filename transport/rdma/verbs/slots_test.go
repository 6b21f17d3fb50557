package verbs

import (
	"testing"

	"pgregory.net/rapid"

	"kvferry/tests/support/extent"
)

// An immediate maps to its grant until it is released, and to none afterwards, even when slots
// are reused.
func TestImmediateMapsToItsGrantUntilReleased(t *testing.T) {
	all := make([]slot, 1<<slotBits)
	rapid.Check(t, func(t *rapid.T) {
		var s slots
		most := 1 << slotBits
		if rapid.Bool().Draw(t, "full") { // a table that cannot grow reuses free slots at once
			most = rapid.IntRange(1, 5).Draw(t, "slots")
			s.entries = all
			for i := range most {
				s.entries[i] = slot{epoch: rapid.SampledFrom([]uint32{0, 1, 1<<epochBits - 2, 1<<epochBits - 1}).Draw(t, "epoch")}
				s.free = append(s.free, uint32(i))
			}
		}
		inUse := map[uint32]*grant{}
		var order, over []uint32
		t.Repeat(map[string]func(*rapid.T){
			"take": func(t *rapid.T) {
				g := &grant{}
				n, ok := s.take(g)
				if ok != (len(order) < most) || ok && inUse[n] != nil {
					t.Fatalf("with %d of %d in use: took %#x, %v", len(order), most, n, ok)
				}
				if ok {
					inUse[n], order = g, append(order, n)
				}
			},
			"release": func(t *rapid.T) {
				if len(order) == 0 {
					t.Skip("none is in use")
				}
				i := rapid.IntRange(0, len(order)-1).Draw(t, "which")
				n := order[i]
				order = append(order[:i], order[i+1:]...)
				s.release(n)
				delete(inUse, n)
				over = append(over, n)
			},
			"": func(t *rapid.T) {
				for n, g := range inUse {
					if s.find(n) != g {
						t.Fatalf("immediate %#x finds another grant", n)
					}
				}
				for _, n := range append(over, uint32(len(s.entries)), 1<<slotBits-1, 1<<31) {
					if s.find(n) != inUse[n] {
						t.Fatalf("immediate %#x is not in use, but finds a grant", n)
					}
				}
			},
		})
	})
}

// A slot is reused only after slotsSpare others have been released.
func TestSlotReuseIsDelayed(t *testing.T) {
	for _, force := range []int{1, 2, 700, 3000} {
		var s slots
		released := map[uint32]int{} // by slot: the number of earlier releases
		var inUse []uint32
		n := 0
		for range 20000 {
			x, ok := s.take(&grant{})
			if !ok {
				t.Fatal("no immediate is available")
			}
			if at, again := released[x&(1<<slotBits-1)]; again && n-at < slotsSpare {
				t.Fatalf("with %d in use: slot %d is taken again after %d others were released", force, x&(1<<slotBits-1), n-at)
			}
			if inUse = append(inUse, x); len(inUse) == force {
				s.release(inUse[0])
				n++
				released[inUse[0]&(1<<slotBits-1)] = n
				inUse = inUse[1:]
			}
		}
		if len(s.entries) > force+slotsSpare+1 {
			t.Errorf("with %d in use there are %d slots, want at most %d", force, len(s.entries), force+slotsSpare+1)
		}
	}
}

// An immediate repeats only after its slot has used every epoch.
func TestImmediateRepeatsOnlyAfterAllEpochs(t *testing.T) {
	extent.Slow(t)
	var s slots
	first, _ := s.take(&grant{})
	s.release(first)
	n := 1
	for ; ; n++ {
		x, _ := s.take(&grant{})
		if x == first {
			break
		}
		s.release(x)
	}
	if want := slotsSpare << epochBits; n < want {
		t.Errorf("the immediate repeated after %d grants, want %d or more", n, want)
	}
	if s.find(first) == nil {
		t.Error("the reused immediate finds no grant")
	}
}

func TestSlotsHaveALimit(t *testing.T) {
	var s slots
	g := &grant{}
	seen := make([]bool, 1<<slotBits)
	for i := range 1 << slotBits {
		n, ok := s.take(g)
		if !ok || n >= 1<<slotBits || seen[n] {
			t.Fatalf("number %d is %#x, %v", i, n, ok)
		}
		seen[n] = true
	}
	if n, ok := s.take(g); ok {
		t.Fatalf("a full table returned immediate %#x", n)
	}
	s.release(77)
	if n, ok := s.take(g); !ok || n != 1<<slotBits|77 || s.find(n) != g || s.find(77) != nil {
		t.Errorf("the released slot was reused as %#x, %v", n, ok)
	}
}
