// Package backlog tests whole nodes whose rooms wait for a full link, with the limits that the plug-ins pass.
package backlog

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/cmd/lab/named"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

const (
	ranks      = 2
	tokens     = 64  // of an ordinary room
	tokenBytes = 480 // at one rank
	pageTokens = 16
	writeBytes = 2 << 10
	rooms      = 24 // their writes exceed a provider's window

	sglangLimit = 300 * time.Second // the default of both its time-outs
)

// limit returns one of the Python package's limits.
func limit(name string) time.Duration {
	source, err := os.ReadFile("../../../python/kvferry/limits.py")
	if err != nil {
		panic(err)
	}
	d, err := time.ParseDuration(string(regexp.MustCompile(name + ` = (\S+)\n`).FindSubmatch(source)[1]) + "s")
	if err != nil {
		panic(err)
	}
	return d
}

// plugin holds the limits of a plug-in's calls.
type plugin struct {
	name    string
	open    engine.Open
	receive engine.Receive
}

var (
	vllmOpen = engine.Open{Limit: 24 * time.Hour, Lease: limit("VLLM_LEASE_SECONDS"), StarvedLease: limit("VLLM_SHORT_LEASE_SECONDS")}

	vllm       = plugin{"vllm", vllmOpen, engine.Receive{Opened: true, Limit: limit("VLLM_SILENCE_SECONDS"), OpenedLimit: limit("VLLM_DECODE_SECONDS")}}
	vllmAtOnce = plugin{"vllm at once", vllmOpen, engine.Receive{Concurrent: true, Limit: limit("VLLM_UNKNOWN_SECONDS"), OpenedLimit: limit("VLLM_DECODE_SECONDS")}}
	sglang     = plugin{"sglang", engine.Open{Limit: sglangLimit, GrantedLimit: 24 * time.Hour}, engine.Receive{Concurrent: true, Limit: sglangLimit}}
)

func (p plugin) edit(call engine.Call) engine.Call {
	switch c := call.(type) {
	case engine.Open:
		c.Limit, c.GrantedLimit, c.Lease, c.StarvedLease = p.open.Limit, p.open.GrantedLimit, p.open.Lease, p.open.StarvedLease
		return c
	case engine.Receive:
		c.Limit, c.OpenedLimit, c.Opened, c.Concurrent = p.receive.Limit, p.receive.OpenedLimit, p.receive.Opened, p.receive.Concurrent
		return c
	}
	return call
}

var (
	networkPaths = []string{"mapped", "ring", "direct"}
	allPaths     = []string{"mapped", "ring", "direct", "peer", "fabric"}
	modes        = map[string]harness.Mode{"mapped": harness.Named, "ring": harness.Ring, "direct": harness.Direct, "peer": harness.Ring, "fabric": harness.Ring}
)

// shape describes one prefill server and its decode servers. All rooms are verified, and have no other path than the named one.
type shape struct {
	plugin    plugin
	path      string
	decodes   []int         // the TP of each
	roomTakes time.Duration // on prefill's one link
	sumTakes  time.Duration // at prefill
	mapTakes  time.Duration // at decode, whose engines map one outbox at a time
	pages     uint32        // of each engine, which never frees one; 0: enough for a burst
}

type fleet struct {
	shape
	w       *harness.Cluster
	prefill []*harness.Engine
	decode  [][]*harness.Engine
	dead    atomic.Bool // the link carries nothing
	rooms   uint64
	running sync.WaitGroup

	mu     sync.Mutex
	freeAt time.Time // of the link
}

// run tests a case of a matrix.
func (s shape) run(t *testing.T, test func(*testing.T, *fleet)) {
	t.Run(fmt.Sprint(s.plugin.name, " by ", s.path, " to TP ", s.decodes), func(t *testing.T) {
		extent.OneIn(t, 4)
		harness.Test(t, func(t *testing.T, w *harness.Cluster) { test(t, s.start(w)) })
	})
}

func (s shape) start(w *harness.Cluster) *fleet {
	f := &fleet{shape: s, w: w}
	w.Log = zap.NewNop()
	w.Mode = modes[s.path]
	w.Slots = 15 // as by default
	w.SlotBytes = 2 * writeBytes
	w.Fate = func(_, _ string, write *rdma.Write) mem.Fate { return mem.Fate{Delay: f.cross(int(write.Bytes()))} }
	w.GPU = f.gpu
	w.Config = func(_ string, c *node.Config) {
		c.Verify = "all"
		c.Rooms.WriteBytes = writeBytes
		if s.path != "mapped" {
			c.Paths = []string{s.path}
		}
	}
	f.prefill = f.attach("p", ranks, true)
	for i, tp := range s.decodes {
		f.decode = append(f.decode, f.attach(fmt.Sprint("d", i), tp, false))
	}
	time.Sleep(5 * time.Second) // they pair
	return f
}

func (f *fleet) attach(name string, tp int, prefill bool) []*harness.Engine {
	w := f.w
	m := w.Start(name, fmt.Sprint("10.0.0.", len(w.Nodes)+1))
	pages := cmp.Or(f.pages, 256)
	d := kv.Deployment{Model: harness.SmallModel(), TP: tp, PP: 1, DP: 1, PageTokens: pageTokens, Layout: kv.NHD, MetaRows: pages, MetaRowBytes: 64}
	layout, reasons := d.Instance(pages)
	if len(reasons) > 0 {
		w.T.Fatal(reasons)
	}
	engines := w.AttachInstance(name, layout, prefill, m)
	for _, e := range engines {
		e.EditCalls(f.plugin.edit)
	}
	return engines
}

func (f *fleet) gpu(prefill bool) *named.GPU {
	both := [][]byte{{1}, {2}}
	g := &named.GPU{Links: &messages.GpuLinks{Id: both[0], Linked: both, Domain: []byte("rack")}}
	if prefill {
		g.Summing = func() { time.Sleep(f.sumTakes) }
		return g
	}
	g.Links.Id = both[1]
	thread := make(chan struct{}, 1)
	g.Driver = func(order engine.Map) error {
		time.Sleep(time.Duration(order.ID)) // each order has a goroutine here, but a real engine keeps their sequence
		thread <- struct{}{}
		time.Sleep(f.mapTakes)
		<-thread
		return nil
	}
	g.Copying = func(slot []byte) { time.Sleep(f.cross(len(slot))) }
	return g
}

// cross returns how long some bytes take, behind those that are on the link.
func (f *fleet) cross(bytes int) time.Duration {
	if f.dead.Load() {
		return time.Hour
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	takes := max(0, time.Until(f.freeAt)) + f.roomTakes*time.Duration(bytes)/(ranks*tokens*tokenBytes)
	f.freeAt = time.Now().Add(takes)
	return takes
}

// room has decode's result once fleet.running is done.
type room struct {
	node.Result
	number uint64
	took   time.Duration
}

// ask begins a room. Only the first ranks of prefill, as many as writers, name their pages.
func (f *fleet) ask(decode int, length uint64, writers int) *room {
	return f.askOf("p", f.prefill, decode, length, writers)
}

// askOf is like ask, for any prefill server.
func (f *fleet) askOf(name string, prefill []*harness.Engine, decode int, length uint64, writers int) *room {
	f.rooms++
	r, began, t := &room{number: f.rooms}, time.Now(), f.w.T
	ctx := f.w.Ctx(time.Hour)
	for rank, e := range prefill {
		send, err := e.Open(ctx, node.SendRequest{Room: r.number, Tokens: length})
		if err != nil {
			t.Fatal(err)
		}
		if rank < writers {
			e.Fill(r.number, send.Place(), 0, length)
			send.Chunk(length)
		}
	}
	for rank, e := range f.decode[decode] {
		receive, err := e.Receive(ctx, node.ReceiveRequest{Room: r.number, Prefill: name, Length: length})
		if err != nil {
			t.Fatal(err)
		}
		f.running.Go(func() {
			result, err := receive.Wait(ctx)
			if err != nil {
				t.Errorf("room %d: %v", r.number, err)
			}
			if result.Complete {
				e.Check(r.number, receive.Place(), 0, length)
			}
			if rank == 0 {
				r.Result = result
				r.took = time.Since(began)
			}
		})
	}
	return r
}

// burst begins ordinary rooms for the decode servers in turn.
func (f *fleet) burst(count int) (all []*room) {
	for i := range count {
		all = append(all, f.ask(i%len(f.decode), tokens, ranks))
	}
	return all
}

func (f *fleet) complete(all ...*room) {
	f.w.T.Helper()
	f.running.Wait()
	for _, r := range all {
		if !r.Complete {
			f.w.T.Errorf("room %d has failed after %v: %s", r.number, r.took, r.Cause)
			return
		}
	}
}
