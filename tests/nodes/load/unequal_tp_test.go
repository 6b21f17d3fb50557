package load

import (
	"bytes"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// plannedTransfer holds the memory copies of all writers of a request.
type plannedTransfer struct {
	copies  []rdma.Copy
	memory  [][2][]byte // source and target of each copy
	bytes   uint64
	records int
	best    time.Duration
}

// planTransfer plans a request of 1024 tokens in scattered pages between two TP sizes. The model has 8
// of the 64 layers of Qwen3-32B, with 8 heads of 128 elements.
func planTransfer(t *testing.T, prefill, decode int) *plannedTransfer {
	t.Helper()
	var layers []int
	for l := range 8 {
		layers = append(layers, l)
	}
	model := kv.Model{ID: "qwen3-32b, in part", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: layers, Heads: 8, HeadBytes: 256, DType: kv.BF16},
		{Name: "v", Kind: kv.Paged, Layers: layers, Heads: 8, HeadBytes: 256, DType: kv.BF16},
	}}
	const tokens, page = 1024, 16
	from, to := harness.Layout(t, model, prefill, 1, page, kv.NHD, 2*tokens/page), harness.Layout(t, model, decode, 1, page, kv.NHD, 2*tokens/page)
	fit := kv.Match(from, to)
	if !fit.Compatible() {
		t.Fatal(fit.Reasons())
	}
	memory := func(i *kv.Instance) map[kv.Rank][][]byte {
		all := map[kv.Rank][][]byte{}
		for _, e := range i.Engines {
			for _, n := range e.RegionBytes {
				// Memory that was never written is the kernel's one page of zeros, which is faster to read.
				all[e.Rank] = append(all[e.Rank], bytes.Repeat([]byte{1}, int(n)))
			}
		}
		return all
	}
	sources, targets := memory(from), memory(to)
	rng := rand.New(rand.NewPCG(1, 2))
	place := func() kv.Placement {
		pages := make([]uint32, tokens/page)
		for i, p := range rng.Perm(2 * tokens / page)[:len(pages)] {
			pages[i] = uint32(p)
		}
		return kv.Placement{Tables: []kv.PoolTable{{PageTable: kv.PageTable{Pages: pages}}}}
	}
	x := &plannedTransfer{best: time.Hour}
	for _, receiver := range fit.Receivers(kv.Route{}) {
		at := place()
		pairs, err := fit.Pairs(kv.Route{}, receiver, 0, tokens)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range pairs {
			copies, err := p.Copies(kv.Chunk{To: tokens, Source: place(), Last: true}, &at)
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range copies {
				runs := make([]rdma.PairRun, len(c.Runs))
				for i, r := range c.Runs {
					runs[i] = rdma.PairRun(r)
				}
				w := rdma.Copy{
					Source: rdma.Place{Offset: c.Source.Offset, UnitStride: c.Source.UnitStride, Stride: c.Source.Stride},
					Target: rdma.Place{Offset: c.Target.Offset, UnitStride: c.Target.UnitStride, Stride: c.Target.Stride},
					Bytes:  c.Bytes, Count: c.Count, Runs: runs,
				}
				x.copies = append(x.copies, w)
				x.memory = append(x.memory, [2][]byte{sources[p.Writer][c.Source.Region], targets[receiver][c.Target.Region]})
				x.bytes += w.Rows() * w.Bytes
			}
			x.records += len(copies)
		}
	}
	return x
}

// run performs the copies and keeps the best time. It measures CPU time, because the machine may be
// busy.
func (x *plannedTransfer) run() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	since := threadTime()
	for i := range x.copies {
		m := x.memory[i]
		for rows := rdma.RowsOf(&x.copies[i]); rows.Next(); {
			copy(m[1][rows.Target:][:rows.Bytes], m[0][rows.Source:][:rows.Bytes])
		}
	}
	x.best = min(x.best, threadTime()-since)
}

// threadTime returns the processor time that this thread has used.
func threadTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err) // every Linux has it
	}
	return time.Duration(t.Nano())
}

// With different TP sizes, a writer sends only some heads of each token. The plan must still have one
// strided record per tensor and writer. Rows are shorter, but copying must reach a quarter of the speed
// that it has when the TP sizes are equal.
func TestUnequalTPNeedsNoRecordPerToken(t *testing.T) {
	extent.Long(t, "measures how fast bytes are copied")
	equal := planTransfer(t, 2, 2)
	others := map[string]*plannedTransfer{"2 to 1": planTransfer(t, 2, 1), "4 to 2": planTransfer(t, 4, 2), "2 to 4": planTransfer(t, 2, 4)}
	isTimed := !extent.RaceDetector
	slow := func(x *plannedTransfer) bool { return isTimed && x.best > 4*equal.best }
	for round := 0; round < 8 || round < 100 && slices.ContainsFunc([]*plannedTransfer{others["2 to 1"], others["4 to 2"], others["2 to 4"]}, slow); round++ {
		equal.run() // alternate and keep the best times, to reduce noise from other processes
		for _, x := range others {
			x.run()
		}
	}
	rate := func(x *plannedTransfer) float64 { return float64(x.bytes) / float64(x.best.Nanoseconds()) }
	t.Logf("2 to 2: %d records for %d MiB, %.1f GB/s", equal.records, equal.bytes>>20, rate(equal))
	for name, x := range others {
		t.Logf("%s: %d records for %d MiB, %.1f GB/s", name, x.records, x.bytes>>20, rate(x))
		if x.bytes>>10 != equal.bytes>>10 || x.records > 2*equal.records { // the shift ignores the metadata rows
			t.Errorf("%s: %d records for %d bytes, equal sizes have %d for %d", name, x.records, x.bytes, equal.records, equal.bytes)
		}
		if slow(x) {
			t.Errorf("%s: %v, equal sizes take %v", name, x.best, equal.best)
		}
	}
}
