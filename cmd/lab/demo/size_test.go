package demo

import (
	"io"
	"slices"
	"strings"
	"testing"

	"kvferry/internal/report"
	"kvferry/kv"
	"kvferry/kv/kvfile"
)

// sizeOf plans a demo for a machine with the given free memory.
func sizeOf(t *testing.T, model, prefill, decode string, memory uint64, change func(*Config)) (*Plan, error) {
	t.Helper()
	f := &Config{Seed: 1, DecodeInstances: 2, Notes: io.Discard, Progress: io.Discard}
	if change != nil {
		change(f)
	}
	m, _ := kv.LookupModel(model)
	p, err := kvfile.ParseShort(m, prefill)
	if err != nil {
		t.Fatal(err)
	}
	d, err := kvfile.ParseShort(m, decode)
	if err != nil {
		t.Fatal(err)
	}
	return NewPlan(*f, p, d, memory)
}

func TestEveryDemoMovesFourGiBWithinTheMemoryThatIsFree(t *testing.T) {
	for _, c := range []struct{ model, prefill, decode string }{
		{"llama-3.1-8b", "tp=2", "tp=1"}, {"deepseek-v2-lite", "tp=4", "tp=2"}, {"deepseek-v2-lite", "tp=1", "tp=1"},
		{"qwen3-235b-a22b", "tp=8,pp=2", "tp=2"}, {"llama-3.1-405b", "tp=8,pp=3", "tp=8,pp=2"}, {"kimi-k2", "tp=2", "tp=1,dp=2"},
	} {
		for _, memory := range []uint64{3 << 30, 8 << 30, 64 << 30} {
			s, err := sizeOf(t, c.model, c.prefill, c.decode, memory, nil)
			if err != nil {
				t.Errorf("%v with %s: %v", c, report.Bytes(memory), err)
				continue
			}
			if s.moved() < 4<<30 {
				t.Errorf("%v with %s: moves %s: %q", c, report.Bytes(memory), report.Bytes(s.moved()), s.notes)
			}
			used := uint64(s.DecodeInstances) * regions(s.fit.Decode())
			if used += regions(s.fit.Prefill()); used > memory*6/10 {
				t.Errorf("%v: uses %s of %s: %q", c, report.Bytes(used), report.Bytes(memory), s.notes)
			}
		}
	}
}

func regions(i *kv.Instance) uint64 {
	n := uint64(0)
	for e := range i.Engines {
		n += i.Engines[e].RegionBytes[0]
	}
	return n
}

func TestDroppedLayersAreReportedWithTheReason(t *testing.T) {
	s, err := sizeOf(t, "qwen3-235b-a22b", "tp=8,pp=2", "tp=2", 8<<30, nil)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(s.notes, func(n string) bool { return strings.HasPrefix(n, "layers 94 -> ") && strings.Contains(n, ": ") }) {
		t.Fatalf("%q", s.notes)
	}
}

func TestImpossibleDemoSizesAreExplained(t *testing.T) {
	for _, c := range []struct {
		memory uint64
		change func(*Config)
		want   string
	}{
		{1 << 20, nil, "ask for a smaller --scale"},
		{8 << 30, func(f *Config) { f.Layers = 33 }, "--layers is 33, want 2 (one for each pipeline stage) to 32"},
		{8 << 30, func(f *Config) { f.Layers = 1 }, "--layers is 1, want 2"},
		{1 << 30, func(f *Config) { f.Layers = 32 }, "ask for a smaller --scale or fewer --layers"},
	} {
		if _, err := sizeOf(t, "llama-3.1-8b", "tp=1,pp=2", "tp=1", c.memory, c.change); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

func TestTheLargestStagesShrinkAndAllKeepALayer(t *testing.T) {
	for _, c := range []struct {
		stages []int
		n      int
		want   []int
	}{{[]int{15, 17}, 32, []int{15, 17}}, {[]int{15, 17}, 30, []int{15, 15}}, {[]int{1, 30, 1}, 3, []int{1, 1, 1}}, {[]int{4, 8}, 7, []int{4, 3}}} {
		if got := shrinkStages(c.stages, c.n); !slices.Equal(got, c.want) {
			t.Errorf("%v to %d: got %v, want %v", c.stages, c.n, got, c.want)
		}
	}
}

func TestPoolsHoldSeveralRoomsHoweverManyRoomsThereAre(t *testing.T) {
	for _, rooms := range []int{100, 100_000} {
		s, err := sizeOf(t, "deepseek-v2-lite", "tp=1", "tp=1", 256<<30, func(c *Config) { c.Rooms = rooms })
		if err != nil {
			t.Fatal(err)
		}
		mean := 0.0
		for _, r := range s.rooms {
			mean += float64(r.Tokens) / float64(rooms)
		}
		if got, want := float64(s.prefillPages*s.prefill.PageTokens), float64(s.largest())+7*mean; got < want {
			t.Errorf("%d rooms: got a pool of %.0f tokens, want at least %.0f", rooms, got, want)
		}
	}
}

func TestTheDemoBeginsPlainlyAndListsItsSizesOnlyIfTheUserSetsOne(t *testing.T) {
	for name, change := range map[string]func(*Config){"": nil, "layers": func(c *Config) { c.Layers = 2 }, "scale": func(c *Config) { c.Scale = 0.05 }} {
		s, err := sizeOf(t, "llama-3.1-8b", "tp=2", "tp=1", 8<<30, change)
		if err != nil {
			t.Fatal(err)
		}
		lines := s.introduction()
		isPlain := len(lines) == 2 && !strings.Contains(lines[1], "scaled")
		if !strings.HasPrefix(lines[0], "This demo starts ") || isPlain != (name == "") {
			t.Errorf("with the size %q: got %q", name, lines)
		}
	}
}
