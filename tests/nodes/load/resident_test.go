package load

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// A room needs memory for messages and plans, but not for its data. Apart from their pools, two nodes
// with different TP and page sizes use about as much for 128k tokens as for 1k, also after 1,000 rooms.
func TestMemoryGrowsNeitherWithPromptsNorWithRooms(t *testing.T) {
	extent.Long(t, "prompts of 128k tokens and a thousand rooms")
	if extent.RaceDetector {
		t.Skip("the race detector's own memory grows with what is touched")
	}
	const (
		long, short = 128 << 10, 1 << 10

		// grows is the allowed growth for 128k tokens (120 MiB of cache) and for 1,000 rooms. It covers plans
		// and page lists of a few KiB, and outcomes, which are kept for two minutes.
		grows = 4 << 20
	)
	defer debug.SetGCPercent(debug.SetGCPercent(10)) // keeps resident memory close to live memory
	p := newTCPPair(t, long)
	room := uint64(0)
	// most runs rooms of the given length and returns the peak resident memory.
	most := func(rooms int, tokens uint64) uint64 {
		debug.FreeOSMemory()
		var peak atomic.Uint64
		stop := make(chan struct{})
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			for {
				select {
				case <-stop:
					return
				case <-time.After(10 * time.Millisecond):
					peak.Store(max(peak.Load(), resident(t)))
				}
			}
		}()
		for range rooms {
			room++
			p.carry(t, room, tokens)
		}
		close(stop)
		<-stopped
		return peak.Load()
	}
	most(100, short) // warm-up for one-time allocations
	first := most(100, short)
	prompts := most(20, long)
	after := most(1000, short)
	t.Logf("resident beside the pools: %d KiB with 1k tokens, %d with 128k, %d over 1,000 rooms", first>>10, prompts>>10, after>>10)
	if prompts > first+grows {
		t.Errorf("%d KiB are resident with prompts of 128k tokens, and %d with those of 1k", prompts>>10, first>>10)
	}
	if after > max(first, prompts)+grows {
		t.Errorf("%d KiB are resident over 1,000 rooms, and %d before", after>>10, max(first, prompts)>>10)
	}
}

// resident returns the process's anonymous resident bytes. Pools are shared memory and do not count.
func resident(t *testing.T) uint64 {
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Error(err)
		return 0
	}
	for line := range strings.Lines(string(text)) {
		var kib uint64
		if n, _ := fmt.Sscanf(line, "RssAnon: %d kB", &kib); n == 1 {
			return kib << 10
		}
	}
	t.Error("/proc/self/status has no RssAnon")
	return 0
}

// tcpPair is two nodes on loopback: prefill with TP 2 and pages of 16 tokens, decode with TP 1
// and pages of 64.
type tcpPair struct {
	prefill [2]*node.Prefill
	decode  *node.Decode
}

func newTCPPair(t *testing.T, tokens uint32) *tcpPair {
	t.Helper()
	var pools []*rdma.Memory
	t.Cleanup(func() { // after the nodes have stopped
		for _, m := range pools {
			m.Close()
		}
	})
	start := func(name string, join ...string) *node.Node {
		n, err := node.Start(t.Context(), node.Config{Name: name, Bind: "127.0.0.1:0", Join: join, Providers: []string{"tcp"}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Close(t.Context()) })
		return n
	}
	a := start("a")
	b := start("b", a.GossipAddress())
	config := func(instance string, l *kv.Instance, tp int) node.EngineConfig {
		m, err := rdma.NewMemory(fmt.Sprint(instance, tp), l.Engines[tp].RegionBytes[0])
		if err != nil {
			t.Fatal(err)
		}
		pools = append(pools, m)
		return node.EngineConfig{Instance: instance, Rank: kv.Rank{TP: tp}, Layout: l, Memory: []*rdma.Memory{m}}
	}
	p := &tcpPair{}
	from := harness.Layout(t, harness.SmallModel(), 2, 1, 16, kv.NHD, tokens/16)
	to := harness.Layout(t, harness.SmallModel(), 1, 1, 64, kv.HND, tokens/64*4/3+4) // the room must fit in 3/4 of the pool: decode reserves the rest for rooms that already have pages at prefill
	var err error
	for tp := range p.prefill {
		if p.prefill[tp], err = a.AttachPrefill(t.Context(), config("p", from, tp)); err != nil {
			t.Fatal(err)
		}
	}
	if p.decode, err = b.AttachDecode(t.Context(), config("d", to, 0)); err != nil {
		t.Fatal(err)
	}
	if err := b.WaitPaired(t.Context(), "p", "d"); err != nil {
		t.Fatal(err)
	}
	return p
}

// carry runs a room in chunks of 8k tokens, as prefill engines compute them.
func (p *tcpPair) carry(t *testing.T, room, tokens uint64) {
	t.Helper()
	r, err := p.decode.Receive(t.Context(), node.ReceiveRequest{Room: room, Prefill: "p", Length: tokens})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Free()
	for _, e := range p.prefill {
		s, err := e.Open(t.Context(), node.SendRequest{Room: room, Tokens: tokens})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Free()
		for at := uint64(0); at < tokens; {
			at = min(at+8<<10, tokens)
			s.Chunk(at)
		}
	}
	if got, err := r.Wait(t.Context()); err != nil || !got.Complete {
		t.Fatalf("room %d: %+v, %v", room, got, err)
	}
}
