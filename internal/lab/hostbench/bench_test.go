package hostbench

import (
	"debug/elf"
	"debug/gosym"
	"os"
	"slices"
	"testing"
	"time"

	"kvferry/internal/base/nullcard"
)

func needsCards(t *testing.T) {
	if nullcard.Use == nil {
		t.Skip("built without cgo")
	}
}

func TestEachCaseMovesItsCacheByItsPath(t *testing.T) {
	needsCards(t)
	for _, c := range Cases {
		if testing.Short() && c.Name != "llama-vllm-16" {
			continue
		}
		row, _, err := Measure(t.Context(), c, time.Nanosecond)
		if err != nil {
			t.Fatalf("%s: %v", c.Name, err)
		}
		want, path := uint64(tokens*80*2*ranks*256), "direct" // 80 layers with keys and values, one head on each rank
		if c.model != llama {
			want = tokens * 62 * ranks * 1152 // 61 layers and the draft layer
		}
		if c.way != direct {
			path = "ring"
		}
		if got := row.Bytes / row.Requests; got < want || got > want+want/1000 || row.Path != path { // metadata adds a little
			t.Errorf("%s: got %d bytes a request by path %s, want %d by path %s", c.Name, got, row.Path, want, path)
		}
		if off := float64(row.WriteBytes) / float64(c.pieceBytes); c.way == direct && c.run == 1 && (off < 0.95 || off > 1.05) {
			t.Errorf("%s: got work requests of %d bytes, want one for each piece of %d", c.Name, row.WriteBytes, c.pieceBytes)
		}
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
	}, 200)
	if want := (shares{sender: 150, receiver: 50, posting: 50, serial: 40, busiest: "decode: transport actor"}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
