package verbs_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/cmd/lab/named"
	"kvferry/cmd/lab/pattern"
	"kvferry/engine/ring"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/pairing"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
)

// The model has the heads and the blocks of Llama-70B in vLLM, so a piece has at least 8 KiB, but only two layers.
const (
	pageTokens = 16
	poolPages  = 12
	pageBytes  = 2 * 8 * 2 * 256 * pageTokens // of all ranks
)

var all8 = []int{0, 1, 2, 3, 4, 5, 6, 7}

// server is an instance on one host, with a rank on each of the GPUs.
type server struct {
	verbs.Pod
	GPUs []int
}

// setup describes two hosts and the fabric between them.
type setup struct {
	verbs.Wiring
	Prefill, Decode server
	DecodeDials     bool
	Settings        settings // of both nodes
	Cache           cache
}

// cache describes how the ranks divide the cache.
type cache struct {
	Heads    int // 0 means 8
	DecodeDP int // the data-parallel ranks that share decode's GPUs, as in SGLang; 0 means 1
}

// settings holds fields of node.Config.
type settings struct {
	AllCards       bool
	Paths, Require []string
	Verify         string
	TCP            bool // a provider of that name follows verbs
	OneHost        bool // a provider with the name shm precedes verbs
}

// hosts is a setup that runs: two whole nodes with the verbs provider.
type hosts struct {
	t               *testing.T
	cluster         *harness.Cluster
	site            *verbs.Site
	prefill, decode *side
	rooms           uint64
	settings        settings
	cache           cache
}

type side struct {
	*verbs.Host
	node     *harness.Member
	provider *verbs.Provider
	ranks    []*rank
}

type rank struct {
	*named.Engine
	cache *pattern.Cache
	want  *pattern.Cache // what the cache must hold
	meta  kv.MetaRows
	dp    int
}

// onHosts runs a test in virtual time. It prints the nodes' log only if the test fails.
func onHosts(t *testing.T, s setup, test func(*hosts)) { onPreparedHosts(t, s, func(*hosts) {}, test) }

// onPreparedHosts also calls prepare when only prefill has started.
func onPreparedHosts(t *testing.T, s setup, prepare, test func(*hosts)) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		out, began := zapcore.Lock(zapcore.AddSync(&log)), time.Now()
		encoder := zap.NewDevelopmentEncoderConfig()
		encoder.EncodeTime = func(at time.Time, to zapcore.PrimitiveArrayEncoder) { to.AppendString(at.Sub(began).String()) }
		h := &hosts{t: t, cluster: harness.NewCluster(t), site: verbs.NewSite(t, s.Wiring), settings: s.Settings, cache: s.Cache}
		h.cluster.Log = zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(encoder), out, zap.InfoLevel))
		defer func() {
			h.cluster.Close()
			if t.Failed() {
				t.Logf("%+v\n%s", s, &log)
			}
		}()
		names := []string{"a", "b"} // the smaller node dials
		if s.DecodeDials {
			slices.Reverse(names)
		}
		h.prefill = h.start(names[0], 1, "p", messages.Role_ROLE_PREFILL, s.Prefill)
		prepare(h)
		h.decode = h.start(names[1], 2, "d", messages.Role_ROLE_DECODE, s.Decode)
		test(h)
		time.Sleep(2 * verbs.RetryTime) // a packet that is still repeated must not land
		h.checkCaches()
	})
}

func (h *hosts) start(name string, number int, instance string, role messages.Role, s server) *side {
	x, address := &side{Host: h.site.AddHost(number, s.Pod)}, fmt.Sprintf("10.0.0.%d", number)
	card, err := x.Listen(address, func(level verbs.Level, text string) {
		if level > verbs.Debug {
			h.cluster.Log.Info(instance + ": " + text)
		}
	})
	if err != nil {
		h.t.Fatalf("%s has no RDMA: %v", instance, err)
	}
	h.cluster.Config = func(_ string, c *node.Config) {
		c.Embed.Providers = []rdma.Provider{card}
		if h.settings.TCP {
			c.Embed.Providers = append(c.Embed.Providers, standIn{h.cluster.Data.Provider(address + "-tcp"), "tcp"})
		}
		if h.settings.OneHost {
			c.Embed.Providers = append([]rdma.Provider{standIn{h.cluster.Data.Provider(address + "-shm"), "shm"}}, c.Embed.Providers...)
		}
		c.AllCards, c.Paths, c.Require, c.Verify = h.settings.AllCards, h.settings.Paths, h.settings.Require, h.settings.Verify
	}
	x.node, x.provider = h.cluster.Start(name, address), card
	layout := h.layout(role, len(s.GPUs))
	for i, gpu := range s.GPUs {
		const slots, slotBytes = 4, 64 << 10
		own := layout.Engines[i]
		r := &rank{cache: must(pattern.NewCache(instance, layout, own.Rank)), want: must(pattern.NewCache(instance, layout, own.Rank)), meta: own.Meta, dp: own.Rank.DP}
		copies := named.Ring{Memory: must(rdma.NewMemory("ring", slots*slotBytes)), SlotBytes: slotBytes, Probe: must(rdma.NewMemory("probe", slots*ring.TestWriteBytes))}
		h.t.Cleanup(func() {
			if err := errors.Join(r.cache.Close(), r.want.Close(), copies.Memory.Close(), copies.Probe.Close()); err != nil {
				h.t.Error(err)
			}
		})
		for _, m := range append([]*rdma.Memory{copies.Probe}, r.cache.Memory...) {
			x.Place(m, gpu)
		}
		x.PlaceRing(copies.Memory, gpu)
		c := node.EngineConfig{Instance: instance, Rank: own.Rank, Layout: layout, Memory: r.cache.Memory}
		if r.Engine, err = named.Attach(h.cluster.Ctx(time.Minute), x.node.Node, role, c, copies); err != nil {
			h.t.Fatalf("attach %s on GPU %d: %v", instance, gpu, err)
		}
		x.ranks = append(x.ranks, r)
	}
	return x
}

func (h *hosts) layout(role messages.Role, ranks int) *kv.Instance {
	d := kv.Deployment{
		Model: harness.ModelOf(2, cmp.Or(h.cache.Heads, 8), 256), TP: ranks, PP: 1, DP: 1, DPAttention: true,
		PageTokens: pageTokens, Layout: "layer,page,head,row,part", MetaRows: 32, MetaRowBytes: 64,
	}
	for i := range d.Model.Components {
		d.Model.Components[i].Tensor = "kv"
	}
	if role == messages.Role_ROLE_DECODE {
		d.DP = max(1, h.cache.DecodeDP)
	}
	layout, reasons := d.Instance(poolPages)
	if len(reasons) > 0 {
		h.t.Fatal(reasons)
	}
	return layout
}

// standIn is a provider in memory that takes the place of tcp or shm, which need real time.
type standIn struct {
	rdma.Provider
	name string
}

func (s standIn) Name() string { return s.name }

// waitPaired waits until both nodes have paired the instances.
func (h *hosts) waitPaired() {
	for _, x := range []*side{h.prefill, h.decode} {
		if err := x.node.WaitPaired(h.cluster.Ctx(time.Minute), "p", "d"); err != nil {
			h.t.Fatal(err)
		}
	}
}

// move runs requests of the given numbers of pages at once, and returns how long the slowest took. It ends the
// test if one fails or a byte is wrong.
func (h *hosts) move(pages ...int) time.Duration {
	ctx, began := h.cluster.Ctx(5*time.Minute), time.Now()
	var all sync.WaitGroup
	for _, n := range pages {
		h.rooms++
		q := node.ReceiveRequest{Room: h.rooms, Prefill: "p", Length: uint64(n) * pageTokens}
		decodeDP := int(q.Room/2) % max(1, h.cache.DecodeDP) // each gets an even and an odd room
		for _, x := range []*side{h.prefill, h.decode} {
			for i, r := range x.ranks {
				if x == h.decode && r.dp != decodeDP {
					continue
				}
				all.Go(func() {
					room, err := r.Open(ctx, q)
					if err != nil {
						h.t.Errorf("room %d, rank %d: %v", q.Room, i, err)
						return
					}
					defer room.Free()
					at := room.Place()
					r.want.Fill(q.Room, &at, 0, q.Length)
					if x == h.prefill {
						r.cache.Fill(q.Room, &at, 0, q.Length)
						room.Chunk(q.Length)
					}
					if got, err := room.Wait(ctx); err != nil || !got.Complete {
						h.t.Errorf("room %d, rank %d: failed after %v: %s %v", q.Room, i, time.Since(began), got.Cause, err)
						return
					}
					var damage pattern.Damage
					if r.cache.Check(&damage, q.Room, &at, 0, q.Length); damage.Bytes > 0 {
						h.t.Errorf("room %d, rank %d: wrong bytes: %+v", q.Room, i, damage)
					}
				})
			}
		}
	}
	if all.Wait(); h.t.Failed() {
		h.t.FailNow()
	}
	h.checkCaches()
	return time.Since(began)
}

// checkCaches compares every byte of every cache, also in pages that no request holds.
func (h *hosts) checkCaches() {
	for i, r := range slices.Concat(h.prefill.ranks, h.decode.ranks) {
		for n, m := range r.cache.Memory {
			got := m.Bytes()
			if n == int(r.meta.Region) {
				got = got[:r.meta.Offset]
			}
			if !bytes.Equal(got, r.want.Memory[n].Bytes()[:len(got)]) {
				h.t.Errorf("after room %d: region %d of engine %d has wrong bytes", h.rooms, n, i)
			}
		}
	}
}

// checkPath checks the pair's path at both nodes, and that the reason for it has some text.
func (h *hosts) checkPath(path, why string) {
	h.t.Helper()
	for _, x := range []*side{h.prefill, h.decode} {
		got := must(x.node.Status(h.cluster.Ctx(time.Second))).Pairs[0].Paths
		if len(got) == 0 || slices.ContainsFunc(got, func(p pairing.PathStatus) bool {
			return p.Provider != "verbs" || p.Path != path || !strings.Contains(p.Why, why)
		}) {
			h.t.Errorf("paths: got %+v, want only the provider verbs and the path %s, with %q in the reason", got, path, why)
		}
	}
}

// checkDirect checks that the pages moved since the last call went from GPU to GPU, and by the two GPUs' own cards
// wherever those can carry them.
func (h *hosts) checkDirect(pages int) {
	h.t.Helper()
	h.checkPath("direct", "")
	total := uint64(0)
	for r, n := range h.site.TakeCarried() {
		total += n
		if (r.From != r.Source || r.To != r.Target) && h.prefill.serves(r.Source) && h.decode.serves(r.Target) && h.prefill.Reaches(r.Source, h.decode.Host, r.Target) {
			h.t.Errorf("%d bytes from GPU %d to GPU %d: got cards %d and %d, want the GPUs' own", n, r.Source, r.Target, r.From, r.To)
		}
	}
	if want := uint64(pages) * pageBytes; total < want {
		h.t.Errorf("bytes from GPU to GPU: got %d, want at least %d", total, want)
	}
}

// checkRails checks how many rails work according to the nodes' metrics, and whether those count bytes of a far card.
func (h *hosts) checkRails(want int, far bool) {
	h.t.Helper()
	working, counted := verbs.HostRails, false
	for _, x := range []*side{h.prefill, h.decode} {
		w := httptest.NewRecorder()
		x.node.Metrics().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
		working = min(working, strings.Count(w.Body.String(), `state="working"} 1`))
		counted = counted || !strings.Contains(w.Body.String(), "\nkvferry_far_bytes_total 0\n")
	}
	if working != want || counted != far {
		h.t.Errorf("got %d working rails, far bytes %t; want %d, %t", working, counted, want, far)
	}
}

// serves reports whether a GPU's own card accepts it, and has the full rate.
func (x *side) serves(gpu int) bool { return x.Accepts(gpu, gpu) && !slices.Contains(x.Slow, gpu) }
