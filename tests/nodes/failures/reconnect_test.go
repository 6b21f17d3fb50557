package failures

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// A pair's data connection is cut and healed 20 times, each time with 16 rooms open. There is never more
// than one session per peer, no peer is listed twice, and the rooms complete within a second.
func TestAPairHasOneConnectionHoweverOftenItBreaks(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		var all []*harness.Sessions
		w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 5 * time.Millisecond} }
		w.Config = func(_ string, c *node.Config) {
			s := &harness.Sessions{Provider: c.Embed.Providers[0], Open: map[string]int{}}
			all = append(all, s)
			c.Embed.Providers[0] = s
			c.Links.RedialMax = 500 * time.Millisecond // caps the backoff after repeated failures
		}
		o := harness.NewOne(w)
		p := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: o.D}
		const cuts = 20
		for cut := range cuts {
			var rooms sync.WaitGroup
			for n := range 16 {
				rooms.Go(func() { p.Complete(p.Carry(harness.Ask{Room: uint64(100*cut + n), Length: 32}, true)) })
			}
			time.Sleep(120 * time.Millisecond) // both sides are open and writes are in flight
			w.Data.Cut(o.A.Host, o.B.Host)
			time.Sleep(20 * time.Millisecond)
			w.Data.Heal(o.A.Host, o.B.Host)
			since := time.Now()
			rooms.Wait()
			if took := time.Since(since); took > time.Second {
				t.Errorf("cut %d: rooms went on after %v", cut, took)
			}
		}
		for _, s := range all {
			if s.Most != 1 || s.Made < cuts {
				t.Errorf("%d sessions at once, and %d in all; want 1, and one for each cut", s.Most, s.Made)
			}
		}
		for _, m := range []*harness.Member{o.A, o.B} {
			if s, err := m.Status(w.Ctx(time.Second)); err != nil || len(s.Engines) != 2 || len(m.Members()) != 2 {
				t.Errorf("%s knows %d engines and %d members, %v", m.Self(), len(s.Engines), len(m.Members()), err)
			}
		}
		p.AtRest()
	})
}

// There is no central directory: each node sends its own catalog to its peers. When one node's registry
// dies, the other pairs keep working. After the restart, every node lists each engine that it needs
// once.
func TestARestartedNodeRelearnsEveryCatalog(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		arm := &atomic.Bool{}
		inject, killed := harness.PanicOnce(func(id string) bool { return id == "kvferry/"+actors.RegistryName }, func(any) bool { return arm.Load() })
		w.Config = func(host string, c *node.Config) {
			if host == "10.0.0.1" {
				inject(c)
			}
		}
		one, other := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64), harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 128)
		var on []*harness.Member
		engines := map[string]*harness.Engine{}
		begin := func(name, host string) {
			m := w.Start(name, host)
			l := one
			if name[0] == 'd' {
				l = other
			}
			on, engines[name] = append(on, m), w.Attach(m, name, l, kv.Rank{}, name[0] == 'p')
		}
		for n, name := range []string{"p1", "p2", "d1", "d2"} {
			begin(name, fmt.Sprintf("10.0.0.%d", 1+n))
		}
		carry := func(room uint64, p, d string) {
			t.Helper()
			r, err := engines[d].Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: p, Length: 64, Wait: 5 * time.Second})
			if err != nil {
				t.Errorf("%s to %s: %v", p, d, err)
				return
			}
			since := time.Now()
			sent := (&harness.Pair{Cluster: w, Prefill: []*harness.Engine{engines[p]}}).Send(harness.Ask{Room: room, Length: 64})
			if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || !got.Complete || !sent[0].Complete {
				t.Errorf("%s to %s: %+v, %v", p, d, got, err)
			}
			r.Free()
			t.Logf("%s to %s took %v", p, d, time.Since(since))
		}
		carry(1, "p1", "d1")
		arm.Store(true)
		begin("d3", "10.0.0.5") // causes a message to the registry
		select {
		case <-on[0].Done():
		case <-time.After(20 * time.Second):
			t.Fatal("the node is still running without its registry")
		}
		on[0].Close(w.Ctx(5 * time.Second))
		on[0].Down = true
		carry(2, "p2", "d1")
		carry(3, "p2", "d2")
		carry(4, "p2", "d3")
		arm.Store(false)
		begin("p1", "10.0.0.1")
		time.Sleep(5 * time.Second)
		carry(5, "p1", "d1")
		carry(6, "p1", "d3")
		for _, m := range on[1:] {
			s, err := m.Status(w.Ctx(time.Second))
			want := map[byte]int{'p': 4, 'd': 3}[m.Self().Name[0]] // its own engine, and those of the other role
			if err != nil || len(s.Engines) != want || len(m.Members()) != 5 {
				t.Errorf("%s knows %d engines and %d members, %v, want %d and 5", m.Self(), len(s.Engines), len(m.Members()), err, want)
			}
		}
		if !killed.Load() {
			t.Error("no registry was killed")
		}
	})
}
