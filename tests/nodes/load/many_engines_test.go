package load

import (
	"fmt"
	"os"
	"runtime"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// 600 engines attach in batches, pair with an engine on another node, and detach. The numbers of file
// descriptors and goroutines must return to their earlier values.
func TestSixHundredEnginesLeakNothing(t *testing.T) {
	extent.Long(t, "600 engines")
	if extent.RaceDetector {
		t.Skip("the remoting library sets a global logger for each node, which is a race with two nodes in one process; .ci/run runs this test without the race detector")
	}
	const batch, batches = 20, 30
	ctx := t.Context()
	start := func(name string, join ...string) *node.Node {
		t.Helper()
		n, err := node.Start(ctx, node.Config{Name: name, Bind: "127.0.0.1:0", Join: join})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Close(t.Context()) })
		return n
	}
	a := start("a")
	b := start("b", a.GossipAddress())
	source, target := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 4), harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 4)
	memory := func(l *kv.Instance) []*rdma.Memory {
		t.Helper()
		m, err := rdma.NewMemory("m", l.Engines[0].RegionBytes[0])
		if err != nil {
			t.Fatal(err)
		}
		return []*rdma.Memory{m}
	}
	if _, err := a.AttachPrefill(ctx, node.EngineConfig{Instance: "p", Layout: source, Memory: memory(source)}); err != nil {
		t.Fatal(err)
	}
	round := func(n int) {
		t.Helper()
		engines, held := make([]*node.Decode, batch), make([]*rdma.Memory, batch)
		for i := range engines {
			m := memory(target)
			d, err := b.AttachDecode(ctx, node.EngineConfig{Instance: fmt.Sprintf("d-%d-%d", n, i), Layout: target, Memory: m})
			if err != nil {
				t.Fatal(err)
			}
			engines[i], held[i] = d, m[0]
		}
		for i := range engines {
			if err := a.WaitPaired(ctx, "p", fmt.Sprintf("d-%d-%d", n, i)); err != nil {
				t.Fatal(err)
			}
		}
		for i, d := range engines {
			if err := d.Detach(ctx); err != nil {
				t.Fatal(err)
			}
			if err := held[i].Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
	count := func() (files, goroutines int) {
		all, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(all), runtime.NumGoroutine()
	}
	round(0) // warm-up for one-time allocations
	time.Sleep(time.Second)
	files, goroutines := count()
	for n := range batches - 1 {
		round(n + 1)
	}
	nowFiles, nowGoroutines := count()
	for stop := time.Now().Add(20 * time.Second); (nowFiles > files || nowGoroutines > goroutines+2) && time.Now().Before(stop); nowFiles, nowGoroutines = count() {
		time.Sleep(100 * time.Millisecond)
	}
	t.Logf("%d descriptors and %d goroutines, before %d and %d", nowFiles, nowGoroutines, files, goroutines)
	if nowFiles > files || nowGoroutines > goroutines+2 { // the number of workers varies
		t.Errorf("%d descriptors and %d goroutines after %d engines, want %d and %d as before", nowFiles, nowGoroutines, batch*batches, files, goroutines)
	}
}
