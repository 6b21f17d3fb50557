package load

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// pinning is a provider that registers memory as slowly as a device that pins 50 GiB.
type pinning struct {
	rdma.Provider
	on    *atomic.Bool
	begun chan struct{}
}

func (p *pinning) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if p.on.Load() {
		p.begun <- struct{}{}
		time.Sleep(20 * time.Second)
	}
	return p.Provider.Register(m)
}

// While one prefill node and the decode node each register another engine's memory, 64 rooms a second use
// the message and data paths. No room may take more than a second, and no session may be replaced.
func TestRoomsGoOnWhileALargePoolIsRegistered(t *testing.T) {
	extent.Rare(t, "allocates a large pool")
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		var on atomic.Bool
		begun := make(chan struct{}, 2)
		sessions := map[string]*harness.Sessions{}
		w.Config = func(host string, c *node.Config) {
			sessions[host] = &harness.Sessions{Provider: c.Embed.Providers[0], Open: map[string]int{}}
			c.Embed.Providers[0] = &pinning{Provider: sessions[host], on: &on, begun: begun}
		}
		p := harness.NewPair(w)
		p.Wait()
		p.Complete(p.Carry(harness.Ask{Room: 1 << 20, Length: 32}, true)) // wakes the links
		made := sessions["10.0.0.3"].Made
		on.Store(true)
		var registered sync.WaitGroup
		attach := func(m *harness.Member, prefill bool) {
			l := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
			memory, err := rdma.NewMemory("large", l.Engines[0].RegionBytes[0])
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { memory.Close() })
			c := node.EngineConfig{Instance: "large", Layout: l, Memory: []*rdma.Memory{memory}}
			registered.Go(func() {
				var err error
				if prefill {
					_, err = m.AttachPrefill(w.Ctx(time.Minute), c)
				} else {
					c.Instance = "larger"
					_, err = m.AttachDecode(w.Ctx(time.Minute), c)
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		attach(p.Nodes[0], true)
		attach(p.Nodes[2], false)
		<-begun
		<-begun
		var rooms sync.WaitGroup
		var longest atomic.Int64
		for i := range uint64(18 * 64) {
			rooms.Go(func() {
				begin := time.Now()
				p.Complete(p.Carry(harness.Ask{Room: i + 1, Length: 32}, i%2 == 0))
				for took := int64(time.Since(begin)); ; {
					if old := longest.Load(); took <= old || longest.CompareAndSwap(old, took) {
						break
					}
				}
			})
			time.Sleep(time.Second / 64)
		}
		rooms.Wait()
		if took := time.Duration(longest.Load()); took > time.Second {
			t.Errorf("a room took %v while a pool was registered, want at most 1s", took)
		}
		if n := sessions["10.0.0.3"].Made; n != made {
			t.Errorf("%d sessions were replaced, want none", n-made)
		}
		registered.Wait()
	})
}
