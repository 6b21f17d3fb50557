package load

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// TestStress runs random rooms on two prefill and two decode nodes under random faults. Unlike
// TestSeededActors it uses gossip and goroutines, so the race detector applies but a seed does not fix
// the order. Every attempt must end on every rank, and no rank may complete while another fails for a
// known cause. Bytes must be right at completion and at Free, and nothing may be held after the faults.
// KVFERRY_SEEDS=first-last selects seeds.
func TestStress(t *testing.T) {
	extent.Long(t, "thousands of rooms")
	first, last := harness.Seeds(t, 6)
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { stress(t, seed) })
		})
	}
}

type chaos struct {
	w   *harness.Cluster
	mu  sync.Mutex
	rng *rand.Rand

	on                              atomic.Bool
	loss, dup                       float64
	kills                           float64 // per message of a room's actor
	lost, vanish, tear, delay, late float64

	hosts   []string
	prefill []*harness.Engine
	decode  []*harness.Engine
	nodes   []*harness.Member

	complete, failed, unknown, refused, killed atomic.Int64
}

func (c *chaos) chance(p float64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rng.Float64() < p
}

func (c *chaos) intn(n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rng.IntN(n)
}

func (c *chaos) upTo(d time.Duration) time.Duration { return time.Duration(c.intn(int(d))) + 1 }

func stress(t *testing.T, seed uint64) {
	w := harness.NewCluster(t)
	w.Log = w.Log.WithOptions()
	c := &chaos{w: w, rng: rand.New(rand.NewPCG(seed, 7))}
	pick := func(p float64) float64 {
		if c.rng.IntN(2) == 0 {
			return 0
		}
		return c.rng.Float64() * p
	}
	c.loss, c.dup, c.kills = pick(0.1), pick(0.1), pick(0.02)
	c.lost, c.vanish, c.tear, c.delay, c.late = pick(0.05), pick(0.05), pick(0.02), pick(0.5), pick(0.05)
	partitions := c.rng.IntN(2) == 0
	w.Fate = c.injectWrite
	w.Config = func(host string, n *node.Config) {
		n.Embed.Base = append(n.Embed.Base, actor.WithReceiverMiddleware(c.kill))
		if seed%2 == 0 { // run a node's actors and rooms concurrently; in virtual time, actors.Lanes would use only one goroutine
			n.Embed.Base = append(n.Embed.Base, actor.WithDispatcher(actor.NewDefaultDispatcher(1)))
		}
		n.Rooms.WriteBytes = 4096
		n.Rooms.Linger = 10 * time.Second
	}
	model := harness.SmallModel()
	if c.rng.IntN(2) == 0 {
		model = harness.HybridModel()
	}
	shape := func() kv.Deployment { // two ranks
		d := kv.Deployment{Model: model, TP: 1, PP: 1, CP: 1}
		switch c.rng.IntN(4) {
		case 0:
			d.TP = 2
		case 1:
			d.PP = 2
		default:
			d.CP, d.Split = 2, kv.Split(c.rng.IntN(3))
		}
		return d
	}
	p, d := shape(), shape()
	p.PageTokens, p.Layout = 16, kv.NHD
	d.PageTokens, d.Layout, d.PageAlign = 8, kv.HND, 16
	pl, dl := harness.LayoutOf(t, p, 64), harness.LayoutOf(t, d, 128)
	for i := range 4 {
		host := fmt.Sprintf("10.0.0.%d", i+1)
		c.hosts = append(c.hosts, host)
		m := w.Start(fmt.Sprintf("n%d", i), host)
		c.nodes = append(c.nodes, m)
		if i < 2 {
			c.prefill = append(c.prefill, w.Attach(m, "p", pl, pl.Engines[i].Rank, true))
		} else {
			c.decode = append(c.decode, w.Attach(m, "d", dl, dl.Engines[i-2].Rank, false))
		}
	}
	for _, m := range c.nodes {
		if err := m.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("loss %.3f dup %.3f kills %.3f lost %.3f vanish %.3f tear %.3f delay %.3f late %.3f partitions %v; %s: p tp %d pp %d cp %d %v, d tp %d pp %d cp %d %v",
		c.loss, c.dup, c.kills, c.lost, c.vanish, c.tear, c.delay, c.late, partitions, model.ID, p.TP, p.PP, p.CP, p.Split, d.TP, d.PP, d.CP, d.Split)
	w.Net.SetFaults(fabric.Faults{Latency: 200 * time.Microsecond, Jitter: 2 * time.Millisecond, MessageLoss: c.loss, MessageDuplicate: c.dup, Hold: c.rng.IntN(2) == 0})
	c.on.Store(true)
	var rooms sync.WaitGroup
	for room := range uint64(60) {
		rooms.Go(func() { c.room(room + 1) })
	}
	end := time.Now().Add(40 * time.Second)
	for time.Now().Before(end) {
		time.Sleep(c.upTo(3 * time.Second))
		if partitions {
			a, b := c.hosts[c.intn(4)], c.hosts[c.intn(4)]
			if a == b {
				continue
			}
			what := c.intn(4)
			if what != 1 {
				if what == 3 {
					w.Net.CutOneWay(a, b)
				} else {
					w.Net.Cut(a, b)
				}
			}
			if what < 2 {
				w.Data.Cut(a, b)
			}
			d := c.upTo(4 * time.Second)
			if c.chance(0.2) {
				d *= 5
			}
			time.Sleep(d)
			w.Net.Heal(a, b)
			w.Data.Heal(a, b)
		}
	}
	c.on.Store(false)
	w.Net.SetFaults(fabric.DefaultFaults)
	w.Net.HealAll()
	for _, a := range c.hosts {
		for _, b := range c.hosts {
			w.Data.Heal(a, b)
		}
	}
	done := make(chan bool)
	go func() { rooms.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(15 * time.Minute):
		t.Error("callers have not ended 15 minutes after the heal")
		for _, h := range c.holdings() {
			t.Logf("%+v", h)
		}
		panic("hang")
	}
	for _, m := range c.nodes {
		if err := m.WaitPaired(w.Ctx(time.Minute), "p", "d"); err != nil {
			t.Error(err)
		}
	}
	c.attempt(1000, 0, 100, 0, false)
	time.Sleep(3 * time.Minute)
	c.atRest()
	t.Logf("complete %d failed %d unknown %d refused %d callers; %d actors killed", c.complete.Load(), c.failed.Load(), c.unknown.Load(), c.refused.Load(), c.killed.Load())
	w.Close()
}

// kill randomly makes a room's actor panic before or after it handles a message.
func (c *chaos) kill(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(ctx actor.ReceiverContext, e *actor.MessageEnvelope) {
		_, lifecycle := e.Message.(actor.AutoReceiveMessage)
		if !strings.Contains(ctx.Self().GetId(), "/room-") || lifecycle || !c.on.Load() || !c.chance(c.kills) {
			next(ctx, e)
			return
		}
		c.killed.Add(1)
		if c.chance(0.5) {
			next(ctx, e)
		}
		panic("injected fault")
	}
}

func (c *chaos) injectWrite(from, to string, w *rdma.Write) mem.Fate {
	if !c.on.Load() {
		return mem.Fate{}
	}
	var f mem.Fate
	if c.chance(c.delay) {
		f.Delay = c.upTo(20 * time.Millisecond)
	}
	f.Lost, f.Vanish, f.Tear = c.chance(c.lost), c.chance(c.vanish), c.chance(c.tear)
	if c.chance(c.late) {
		f.Late = c.upTo(5 * time.Second)
	}
	return f
}

func (c *chaos) holdings() []actors.Holding {
	var all []actors.Holding
	for _, e := range c.prefill {
		h, err := e.Prefill.Holding(c.w.Ctx(time.Minute))
		if err != nil {
			c.w.T.Error(err)
		}
		all = append(all, h)
	}
	for _, e := range c.decode {
		h, err := e.Decode.Holding(c.w.Ctx(time.Minute))
		if err != nil {
			c.w.T.Error(err)
		}
		all = append(all, h)
	}
	return all
}

func (c *chaos) atRest() {
	for _, h := range c.holdings() {
		if h.PagesFree != h.PagesTotal || h.RowsFree != h.RowsTotal || h.Rooms != 0 || h.Waiting != 0 || h.Held != 0 || h.Unannounced != 0 || h.Quarantined != 0 {
			c.w.T.Errorf("not at rest: %+v", h)
		}
	}
	for i, m := range c.nodes {
		reply := make(chan actors.InFlight, 1)
		m.Fabric.System().Root.Send(actor.NewPID(m.Fabric.Address(), "kvferry/transport"), &actors.InspectTransport{Reply: func(n actors.InFlight) { reply <- n }})
		select {
		case n := <-reply:
			if want := (actors.InFlight{Engines: 1}); n != want { // idle links have no session
				c.w.T.Errorf("node %d: in flight %+v, want %+v", i, n, want)
			}
		case <-time.After(time.Minute):
			c.w.T.Errorf("node %d: the transport does not answer", i)
		}
	}
}
