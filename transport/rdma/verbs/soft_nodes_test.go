package verbs_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/cmd/lab/named"
	"kvferry/cmd/lab/pattern"
	"kvferry/engine/ring"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// gpu is an engine with a ring and an exported cache, on a node of its own.
type gpu struct {
	node   *node.Node
	cache  *pattern.Cache
	engine *named.Engine
}

func startGPU(ctx context.Context, t *testing.T, role messages.Role, c node.Config, card rdma.Provider) *gpu {
	const slots, slotBytes = 4, 64 << 10
	layers := []int{0, 1}
	d := kv.Deployment{TP: 1, PP: 1, DP: 1, PageTokens: 16, Layout: "layer,page,head,row,part", MetaRows: 4, MetaRowBytes: 64, Model: kv.Model{ID: "m", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: layers, Heads: 2, HeadBytes: 256, DType: kv.BF16, Tensor: "kv"},
		{Name: "v", Kind: kv.Paged, Layers: layers, Heads: 2, HeadBytes: 256, DType: kv.BF16, Tensor: "kv"},
	}}}
	layout, reasons := d.Instance(64)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	c.Bind, c.Embed.Providers = "127.0.0.1:0", []rdma.Provider{card}
	g := &gpu{node: must(node.Start(ctx, c)), cache: must(pattern.NewCache(c.Name, layout, kv.Rank{}))}
	r := named.Ring{Memory: must(rdma.NewMemory("ring", slots*slotBytes)), SlotBytes: slotBytes, Probe: must(rdma.NewMemory("probe", slots*ring.TestWriteBytes))}
	t.Cleanup(func() {
		if err := errors.Join(g.engine.Detach(ctx), g.node.Close(ctx), g.cache.Close(), r.Memory.Close(), r.Probe.Close()); err != nil {
			t.Error(err)
		}
	})
	g.engine = must(named.Attach(ctx, g.node, role, node.EngineConfig{Instance: c.Name, Layout: layout, Memory: g.cache.Memory}, r))
	return g
}

// Whole nodes move a GPU's cache over this provider: direct if the cards accept it, and otherwise by ring.
func TestNodesMoveDeviceMemoryOverTheSoftwareFabric(t *testing.T) {
	for _, c := range []struct{ path, why string }{{"direct", ""}, {"ring", "bad address"}} {
		t.Run(c.path, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
			t.Cleanup(cancel)
			cards, only := verbs.SoftCards(t, c.path == "ring"), []string(nil)
			if c.path == "direct" {
				only = []string{"direct"} // a room that took the ring would fail
			}
			p := startGPU(ctx, t, messages.Role_ROLE_PREFILL, node.Config{Name: "p", Paths: only}, cards[0])
			d := startGPU(ctx, t, messages.Role_ROLE_DECODE, node.Config{Name: "d", Join: []string{p.node.GossipAddress()}}, cards[1])
			for room := uint64(1); room <= 3; room++ {
				q := node.ReceiveRequest{Room: room, Prefill: "p", Length: 100 * room}
				send, receive := must(p.engine.Open(ctx, q)), must(d.engine.Open(ctx, q))
				from, to := send.Place(), receive.Place()
				p.cache.Fill(room, &from, 0, q.Length)
				send.Chunk(q.Length)
				got, damage := must(receive.Wait(ctx)), pattern.Damage{}
				if d.cache.Check(&damage, room, &to, 0, q.Length); !got.Complete || damage.Bytes > 0 || !must(send.Wait(ctx)).Complete {
					t.Errorf("room %d: got %+v with %+v", room, got, damage)
				}
				send.Free()
				receive.Free()
			}
			if got := must(p.node.Status(ctx)).Pairs[0].Paths; len(got) != 1 || got[0].Provider != "verbs" || got[0].Path != c.path || !strings.Contains(got[0].Why, c.why) {
				t.Errorf("got %+v, want %s with %q", got, c.path, c.why)
			}
		})
	}
}

// This is a program for the tests of the simulated GPU, whose engines attach from other processes. It runs a node for
// each role on one software fabric, until its standard input ends.
func TestHostNodesOnTheSoftwareFabric(t *testing.T) {
	folder := os.Getenv("KVFERRY_TEST_SOCKETS")
	if folder == "" {
		extent.Skip(t, "only the tests of the simulated GPU run this")
	}
	var join []string
	for n, card := range verbs.SoftCards(t, false) {
		name := []string{"prefill", "decode"}[n]
		c := node.Config{Name: name, Bind: "127.0.0.1:0", Join: join, Paths: []string{"direct"}, EngineSocket: filepath.Join(folder, name)}
		c.Verbs.Sysfs = filepath.Join(folder, "sys") // for the check that an AMD GPU's cache has not moved
		c.Embed.Providers, c.Log = []rdma.Provider{card}, zap.NewExample(zap.IncreaseLevel(zap.WarnLevel))
		started := must(node.Start(t.Context(), c))
		defer started.Close(t.Context())
		join = []string{started.GossipAddress()}
	}
	must(io.Copy(io.Discard, os.Stdin))
}
