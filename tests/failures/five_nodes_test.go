package failures

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/fabric"
	"kvferry/tests/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// five is two prefill and two decode instances on five nodes: of p each rank has a node.
type five struct {
	w      *harness.Cluster
	nodes  map[string]*harness.Member // by instance, of p by rank: p0, p1, q, d, e
	legs   map[string]*harness.Engine
	silent sync.Map // hosts whose data stands still
}

func newFive(w *harness.Cluster) *five { return newFiveWith(w, func(string, *node.Config) {}) }

// newStoppable prepares a cluster whose hosts can be stopped. It starts no node.
func newStoppable(w *harness.Cluster, config func(host string, c *node.Config)) *five {
	f := &five{w: w, nodes: map[string]*harness.Member{}, legs: map[string]*harness.Engine{}}
	w.Fate = func(from, to string, _ *rdma.Write) mem.Fate {
		for _, host := range []string{from, to} {
			if at, ok := f.silent.Load(host); ok {
				return mem.Fate{Delay: time.Until(at.(time.Time))}
			}
		}
		return mem.Fate{}
	}
	w.Config = func(host string, c *node.Config) {
		config(host, c)
		c.Embed.Providers[0] = &stillProvider{Provider: c.Embed.Providers[0], f: f, host: host}
	}
	w.Net.SetFaults(fabric.Faults{Latency: 200 * time.Microsecond, Hold: true})
	return f
}

// newFiveWith is newFive with another config of each node.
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
		f.legs[n.name] = w.Attach(f.nodes[n.name], n.instance, n.layout, n.rank, i < 3)
	}
	f.paired()
	return f
}

// stillProvider fences nothing while its host is stopped or gone: others would see it.
type stillProvider struct {
	rdma.Provider
	f    *five
	host string
}

func (p *stillProvider) Fence(s rdma.SessionID) {
	if at, ok := p.f.silent.Load(p.host); ok {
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

// rest is a host that is stopped for d, as others see it: nothing leaves it or reaches it,
// connections stay, and writes to it and from it stand still. (It runs on, unheard.)
func (f *five) rest(name string, d time.Duration) {
	host := f.nodes[name].Host
	f.silent.Store(host, time.Now().Add(d))
	for _, m := range f.nodes {
		if m.Host != host {
			f.w.Net.Cut(host, m.Host)
		}
	}
	time.AfterFunc(d, func() {
		f.silent.Delete(host)
		for _, m := range f.nodes {
			f.w.Net.Heal(host, m.Host)
		}
	})
}

// legEnd is how a leg ended, and how long after the fault.
type legEnd struct {
	name string
	node.Result
	after time.Duration
}

// half opens a room of two instances and has half of it written. Each leg is told when it
// ends.
func (f *five) half(room uint64, prefill []string, decode string, at *atomic.Int64) (ended chan legEnd) {
	t := f.w.T
	ended = make(chan legEnd, 3)
	end := func(name string, r node.Result) {
		ended <- legEnd{name, r, time.Duration(time.Now().UnixNano() - at.Load())}
	}
	r, err := f.legs[decode].Decode.Receive(f.w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: prefill[0][:1], Length: 100})
	if err != nil {
		t.Fatal(err)
	}
	go func() { got, _ := r.Wait(f.w.Ctx(10 * time.Minute)); r.Free(); end(decode, got) }()
	for _, name := range prefill {
		s, err := f.legs[name].Prefill.Open(f.w.Ctx(time.Minute), node.SendRequest{Room: room, Tokens: 100})
		if err != nil {
			t.Fatal(err)
		}
		s.Chunk(50)
		go func() { got, _ := s.Wait(f.w.Ctx(10 * time.Minute)); s.Free(); end(name, got) }()
	}
	return ended
}

// others carries rooms between two instances until it is stopped, and requires that each
// completes as if nothing had happened.
func (f *five) others(prefill []string, decode string, first uint64) (stop func() int) {
	p := &harness.Pair{Cluster: f.w, Decode: f.legs[decode]}
	for _, name := range prefill {
		p.Prefill = append(p.Prefill, f.legs[name])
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
				r, err := p.Decode.Decode.Receive(f.w.Ctx(time.Minute), node.ReceiveRequest{Room: q.Room, Prefill: prefill[0][:1], Length: q.Length})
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
				f.w.T.Errorf("a room of others, %s to %s, took %v", prefill[0][:1], decode, took)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}()
	return func() int { over <- true; return <-done }
}
