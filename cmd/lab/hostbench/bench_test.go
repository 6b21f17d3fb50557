package hostbench

import (
	"debug/elf"
	"debug/gosym"
	"math"
	"os"
	"slices"
	"testing"
	"time"

	"kvferry/internal/nullcard"
	"kvferry/kv"
	"kvferry/pairing/paths"
	"kvferry/tests/support/extent"
)

func needsCards(t *testing.T) {
	if nullcard.Use == nil {
		t.Skip("built without cgo")
	}
}

// measure returns a row for each length of a case.
func measure(t *testing.T, c Case) (rows []Row) {
	t.Helper()
	needsCards(t)
	p, err := Start(t.Context(), c)
	if err != nil {
		t.Fatalf("%s: %v", c.Name, err)
	}
	defer func() {
		if err := p.Close(); err != nil {
			t.Errorf("%s: %v", c.Name, err)
		}
	}()
	for _, tokens := range c.Lengths {
		row, _, err := p.Measure(t.Context(), tokens, time.Nanosecond)
		if err != nil {
			t.Fatalf("%s: %v", c.Name, err)
		}
		rows = append(rows, row)
	}
	return rows
}

func TestEachCaseMovesItsCacheByItsPath(t *testing.T) {
	for _, c := range Cases() {
		if !extent.All() && c.Name != "llama-vllm-16" {
			continue
		}
		row := measure(t, c)[0]
		want, path := uint64(8192*80*2*ranks*256), c.Path // 80 layers with keys and values, one head on each rank
		if c.Name == "deepseek-64" {
			want = 8192 * 62 * ranks * 1152 // 61 layers and the draft layer
		}
		if c.Name == "llama-sglang-1" {
			path = paths.Ring
		}
		if got := row.Bytes / row.Requests; got != want || row.Path != string(path) {
			t.Errorf("%s: got %d bytes a request by path %s, want %d by path %s", c.Name, got, row.Path, want, path)
		}
		if off := float64(row.WriteBytes) / float64(row.PieceBytes); path == paths.Direct && c.Pages.Run == 1 && (off < 0.95 || off > 1.05) {
			t.Errorf("%s: got work requests of %d bytes, want one for each piece of %d", c.Name, row.WriteBytes, row.PieceBytes)
		}
	}
}

func TestAnOddPromptTakesThePathThatIsAskedFor(t *testing.T) {
	narrow, wide := sglang("deepseek-v3", 64), sglang("deepseek-v3", 64)
	narrow.TP, narrow.DP, wide.TP = 2, 2, 4
	for _, path := range []paths.Path{paths.Direct, paths.Ring, paths.Peer} {
		row := measure(t, Case{Prefill: wide, Decode: narrow, Path: path, Pages: Scatter{Run: 3}, Lengths: []int{3333}, Chunk: 1000, AtOnce: 1})[0]
		const ofRank = 3333 * 62 * 1152
		if row.Path != string(path) || row.Bytes != 2*ofRank || math.Abs(row.WireMS-ofRank/45e6) > 1e-9 || row.HeapBytes == 0 {
			t.Errorf("%s: got %+v, want %d bytes on each of two cards", path, row, ofRank)
		}
	}
}

func TestQueuedRequestsWaitAndMoveNothing(t *testing.T) {
	d := sglang("deepseek-v3", 64)
	d.TP, d.DP = 1, 2
	row := measure(t, Case{Prefill: d, Decode: d, Path: paths.Direct, Pages: Scatter{Run: 1}, Lengths: []int{301}, AtOnce: 1, Queued: 5})[0]
	if want := row.Requests * 301 * 62 * 1152; row.Queued != 5 || row.Bytes != want {
		t.Errorf("got %+v, want 5 queued requests and %d bytes", row, want)
	}
}

func TestEveryExampleFitsOneHost(t *testing.T) {
	for _, e := range kv.Examples() {
		var sides []*kv.Instance
		for _, d := range []kv.Deployment{e.Prefill, e.Decode} {
			whole, _ := d.Instance(1)
			small, cut := OneHost(d)
			layout, err := layOut(small, 0)
			if err != nil {
				t.Fatalf("%s: %v", e.ID, err)
			}
			if n := len(whole.Engines); len(layout.Engines) != min(n, ranks) || cut != (n > ranks) {
				t.Errorf("%s: %d ranks became %d, and cut is %v", e.ID, n, len(layout.Engines), cut)
			}
			if own := layout.Engines[0]; len(own.RegionBytes) < len(own.Shards[0].Layers) {
				t.Errorf("%s: got %d regions, want one for each tensor", e.ID, len(own.RegionBytes))
			}
			sides = append(sides, layout)
		}
		if fit := kv.Match(sides[0], sides[1]); !fit.Compatible() {
			t.Errorf("%s: %v", e.ID, fit.Reasons())
		}
	}
}

func TestOneHostKeepsTheSplitOfTokens(t *testing.T) {
	d := sglang("deepseek-v3", 64)
	d.CP, d.PP, d.Split = 4, 2, kv.Interleaved
	if got, _ := OneHost(d); got.CP != 4 || got.TP != 2 || got.PP != 1 {
		t.Errorf("got cp %d, tp %d and pp %d, want 4, 2 and 1", got.CP, got.TP, got.PP)
	}
}

// A pattern that matches nothing would make its part look free.
func TestPartsNameFunctionsThatExist(t *testing.T) {
	needsCards(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	f, err := elf.Open(self)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	lines, err := f.Section(".gopclntab").Data()
	if err != nil {
		t.Fatal(err)
	}
	table, err := gosym.NewTable(nil, gosym.NewLineTable(lines, f.Section(".text").Addr))
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range append(slices.Clone(shared), posting) {
		for _, pattern := range slices.Concat(p.in, p.out) {
			if r := whole(pattern); !slices.ContainsFunc(table.Funcs, func(f gosym.Func) bool { return r.MatchString(f.Name) }) {
				t.Errorf("%s: no function matches %s", p.name, pattern)
			}
		}
	}
}

func TestTheSerialPartIsTheBusiestOfEitherHost(t *testing.T) {
	const v, actor = "kvferry/transport/rdma/verbs.", "kvferry/actors/transport.(*Actor).Receive"
	got := divide([]sample{
		{prefill, []string{v + "(*Provider).Post", actor}, 10},
		{prefill, []string{v + "(*session).cutLocked", v + "(*stripe).post"}, 5},
		{prefill, []string{"internal/sync.(*Mutex).lockSlow", v + "(*stripe).take"}, 20},
		{prefill, []string{v + "(*queuePair).post", v + "(*stripe).post"}, 25},
		{decode, []string{actor}, 20},
		{"", []string{"runtime.gcBgMarkWorker"}, 20},
		{engines, []string{"syscall.Read"}, 50},
	}, 300)
	if want := (shares{sender: 150, receiver: 50, posting: 50, serial: 40, busiest: "decode: transport actor"}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
