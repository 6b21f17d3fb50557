package failures

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// five has five nodes: the prefill instances p (two ranks, a node each) and q, and the decode instances
// d and e.
type five struct {
	w        *harness.Cluster
	nodes    map[string]*harness.Member // by name: p0, p1, q, d, e
	engines  map[string]*harness.Engine
	stalled  sync.Map // maps a host to the time until which its writes stall
	dropping sync.Map // maps a host to the time until which its new writes never arrive
}

func newFive(w *harness.Cluster) *five { return newFiveWith(w, func(string, *node.Config) {}) }

// newPatientFive is like newFive, with the default of peer-timeout.
func newPatientFive(w *harness.Cluster) *five {
	return newFiveWith(w, func(_ string, c *node.Config) { c.Timing.PeerTimeout = 0 })
}

// newStoppable prepares a cluster whose hosts can be stopped, with the shortest peer-timeout. It starts no node.
func newStoppable(w *harness.Cluster, config func(host string, c *node.Config)) *five {
	w.PeerTimeout = harness.ShortPeerTimeout
	f := &five{w: w, nodes: map[string]*harness.Member{}, engines: map[string]*harness.Engine{}}
	w.Fate = func(from, to string, _ *rdma.Write) mem.Fate {
		if until, ok := f.dropping.Load(from); ok && time.Now().Before(until.(time.Time)) {
			return mem.Fate{Delay: time.Hour}
		}
		for _, host := range []string{from, to} {
			if at, ok := f.stalled.Load(host); ok {
				return mem.Fate{Delay: time.Until(at.(time.Time))}
			}
		}
		return mem.Fate{}
	}
	w.Config = func(host string, c *node.Config) {
		config(host, c)
		c.Embed.Providers[0] = &stoppableProvider{Provider: c.Embed.Providers[0], f: f, host: host}
	}
	w.Net.SetFaults(fabric.Faults{Latency: 200 * time.Microsecond, Hold: true})
	return f
}

// newFiveWith is like newFive and applies config to each node.
func newFiveWith(w *harness.Cluster, config func(host string, c *node.Config)) *five {
	f := newStoppable(w, config)
	two := harness.Layout(w.T, harness.SmallModel(), 2, 1, 16, kv.NHD, 64)
	one := harness.Layout(w.T, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
	other := harness.Layout(w.T, harness.SmallModel(), 1, 1, 8, kv.HND, 128)
	for i, n := range []struct {
		name, instance string
		layout         *kv.Instance
		rank           kv.Rank
	}{{"p0", "p", two, kv.Rank{}}, {"p1", "p", two, kv.Rank{TP: 1}}, {"q", "q", one, kv.Rank{}}, {"d", "d", other, kv.Rank{}}, {"e", "e", other, kv.Rank{}}} {
		f.nodes[n.name] = w.Start(n.name, fmt.Sprintf("10.0.0.%d", i+1))
		f.engines[n.name] = w.Attach(f.nodes[n.name], n.instance, n.layout, n.rank, i < 3)
	}
	f.paired()
	return f
}

// stoppableProvider delays fences while its host is stopped or gone, because peers would notice them.
type stoppableProvider struct {
	rdma.Provider
	f    *five
	host string
}

func (p *stoppableProvider) Fence(s rdma.SessionID) {
	if at, ok := p.f.stalled.Load(p.host); ok {
		time.AfterFunc(time.Until(at.(time.Time)), func() { p.Provider.Fence(s) })
		return
	}
	p.Provider.Fence(s)
}

func (f *five) paired() {
	f.w.T.Helper()
	for _, at := range []string{"d", "e"} {
		for _, p := range []string{"p", "q"} {
			if err := f.nodes[at].WaitPaired(f.w.Ctx(30*time.Second), p, at); err != nil {
				f.w.T.Fatal(err)
			}
		}
	}
}

// pause makes a host appear stopped for d: it is unreachable, its connections stay open, and writes to
// and from it stall. The node itself keeps running.
func (f *five) pause(name string, d time.Duration) {
	host := f.nodes[name].Host
	f.stalled.Store(host, time.Now().Add(d))
	for _, m := range f.nodes {
		if m.Host != host {
			f.w.Net.Cut(host, m.Host)
		}
	}
	time.AfterFunc(d, func() {
		f.stalled.Delete(host)
		for _, m := range f.nodes {
			f.w.Net.Heal(host, m.Host)
		}
	})
}

// rankResult is a room's result at one rank, with the time since the fault.
type rankResult struct {
	name string
	node.Result
	after time.Duration
}

// openHalfSent opens a room and sends half of its tokens. The channel gets each rank's result. at holds
// the time of the fault, in Unix nanoseconds.
func (f *five) openHalfSent(room uint64, prefill []string, decode string, at *atomic.Int64) (ended chan rankResult) {
	t := f.w.T
	ended = make(chan rankResult, 3)
	end := func(name string, r node.Result) {
		ended <- rankResult{name, r, time.Duration(time.Now().UnixNano() - at.Load())}
	}
	r, err := f.engines[decode].Receive(f.w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: prefill[0][:1], Length: 100})
	if err != nil {
		t.Fatal(err)
	}
	go func() { got, _ := r.Wait(f.w.Ctx(10 * time.Minute)); r.Free(); end(decode, got) }()
	for _, name := range prefill {
		s, err := f.engines[name].Open(f.w.Ctx(time.Minute), node.SendRequest{Room: room, Tokens: 100})
		if err != nil {
			t.Fatal(err)
		}
		s.Chunk(50)
		go func() { got, _ := s.Wait(f.w.Ctx(10 * time.Minute)); s.Free(); end(name, got) }()
	}
	return ended
}

// keepBusy runs rooms between two instances and requires each to complete without delay. stop returns
// their number.
func (f *five) keepBusy(prefill []string, decode string, first uint64) (stop func() int) {
	p := &harness.Pair{Cluster: f.w, Decode: f.engines[decode]}
	for _, name := range prefill {
		p.Prefill = append(p.Prefill, f.engines[name])
	}
	over, done := make(chan bool), make(chan int)
	go func() {
		n := 0
		for ; ; n++ {
			select {
			case <-over:
				done <- n
				return
			default:
			}
			since := time.Now()
			received := make(chan node.Result, 1)
			q := harness.Ask{Room: first + uint64(n), Length: 64, Wait: 10 * time.Second}
			go func() {
				r, err := p.Decode.Receive(f.w.Ctx(time.Minute), node.ReceiveRequest{Room: q.Room, Prefill: prefill[0][:1], Length: q.Length})
				if err != nil {
					f.w.T.Error(err)
					received <- node.Result{}
					return
				}
				got, _ := r.Wait(f.w.Ctx(time.Minute))
				r.Free()
				received <- got
			}()
			p.Complete(p.Send(q), <-received)
			if took := time.Since(since); took > 100*time.Millisecond {
				f.w.T.Errorf("an unrelated room, %s to %s, took %v", prefill[0][:1], decode, took)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}()
	return func() int { over <- true; return <-done }
}
