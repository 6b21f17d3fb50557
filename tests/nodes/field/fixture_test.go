// Package field tests that faults reported from other systems in production cannot happen in KVFerry.
// The tests here share one fixture. Other tests of such faults are in other packages.
package field

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// fixture runs whole nodes in virtual time. In addition to its own assertions, every test checks that:
//
//   - a complete room has exactly the bytes that prefill computed, and no other byte has changed;
//   - a room ends once on every rank, within its limit and with the same outcome;
//   - at the end nothing is held, and no room actor is left;
//   - a control pair that is not involved in the fault keeps working without delay.
type fixture struct {
	*harness.Cluster
	sides   []*side
	control func() int // stops the control pair

	mu      sync.Mutex
	allowed map[*harness.Engine][]allowed // what rooms may write in a decode engine
}

const canary = 0xc5 // fills decode's memory to reveal stray writes

// poisoned overwrites source rows as soon as their room is complete.
var poisoned = bytes.Repeat([]byte{0xdd}, 512)

// allowed is a byte range that a room may write.
type allowed struct {
	region      uint32
	from, bytes uint64
}

// withFixture runs a test and then checks that nothing has leaked.
func withFixture(t *testing.T, test func(f *fixture)) {
	t.Helper()
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := &fixture{Cluster: w, allowed: map[*harness.Engine][]allowed{}}
		f.configure(func(string, *node.Config) {})
		test(f)
		f.atRest()
	})
}

// configure changes the config of each node that is started. It shortens Linger to ten seconds, because
// every test waits at its end until Linger has passed.
func (f *fixture) configure(change func(host string, c *node.Config)) {
	f.Config = func(host string, c *node.Config) {
		c.Rooms.Linger = 10 * time.Second
		change(host, c)
	}
}

// side is a prefill or decode instance.
type side struct {
	f       *fixture
	name    string
	layout  *kv.Instance
	engines []*harness.Engine
	on      []*harness.Member // by engine
}

// side attaches an instance's ranks round-robin to the given nodes, or to a new node named after the
// instance. The deployment defaults to one rank, 16-token pages and 32 metadata rows.
func (f *fixture) side(name string, d kv.Deployment, pages uint32, prefill bool, on ...*harness.Member) *side {
	f.T.Helper()
	if len(on) == 0 {
		on = []*harness.Member{f.node(name)}
	}
	d.TP, d.PP, d.DP = max(1, d.TP), max(1, d.PP), max(1, d.DP)
	d.PageTokens, d.Layout = cmp.Or(d.PageTokens, 16), cmp.Or(d.Layout, kv.NHD)
	d.MetaRows, d.MetaRowBytes = cmp.Or(d.MetaRows, 32), 64
	l, reasons := d.Instance(pages)
	if len(reasons) > 0 {
		f.T.Fatalf("%s: %v", name, reasons)
	}
	s := &side{f: f, name: name, layout: l}
	for i := range l.Engines {
		m := on[i%len(on)]
		e := f.Attach(m, name, l, l.Engines[i].Rank, prefill)
		s.engines, s.on = append(s.engines, e), append(s.on, m)
		if !prefill {
			f.watch(e)
		}
	}
	f.sides = append(f.sides, s)
	return s
}

// node starts a node at the next free address.
func (f *fixture) node(name string) *harness.Member {
	return f.Start(name, fmt.Sprintf("10.0.0.%d", len(f.Nodes)+1))
}

// watch fills the memory of a decode engine with canaries.
func (f *fixture) watch(e *harness.Engine) {
	for _, m := range e.Memory {
		copy(m.Bytes(), bytes.Repeat([]byte{canary}, len(m.Bytes())))
	}
}

// begin waits until the instances are paired, and starts the control pair.
func (f *fixture) begin(from, to []*side) {
	f.T.Helper()
	p := f.side("control-p", kv.Deployment{Model: harness.SmallModel()}, 64, true)
	d := f.side("control-d", kv.Deployment{Model: harness.SmallModel()}, 64, false)
	from, to = append(slices.Clone(from), p), append(slices.Clone(to), d)
	for _, s := range append(slices.Clone(from), to...) {
		for _, peer := range map[bool][]*side{true: to, false: from}[s.engines[0].Prefill != nil] {
			if peer.layout.Model.ID != s.layout.Model.ID {
				continue
			}
			for _, m := range slices.Compact(slices.Clone(s.on)) {
				prefill, decode := s.name, peer.name
				if s.engines[0].Decode != nil {
					prefill, decode = decode, prefill
				}
				if err := m.WaitPaired(f.Ctx(30*time.Second), prefill, decode); err != nil {
					f.T.Fatal(err)
				}
			}
		}
	}
	f.control = f.keepBusy(p, d)
}

// keepBusy runs rooms between two instances and requires each to complete without delay. stop returns
// their number.
func (f *fixture) keepBusy(from, to *side) (stop func() int) { return f.keepBusyFrom(1<<30, from, to) }

// keepBusyFrom is like keepBusy, with room numbers starting at first.
func (f *fixture) keepBusyFrom(first int, from, to *side) (stop func() int) {
	over, done := make(chan bool), make(chan int)
	go func() {
		for n := 0; ; n++ {
			select {
			case <-over:
				done <- n
				return
			case <-time.After(250 * time.Millisecond):
			}
			since := time.Now()
			r := f.room(from, to, harness.Ask{Room: uint64(first + n), Length: 40})
			if got := r.carry(time.Second); !got.Complete || time.Since(since) > 200*time.Millisecond {
				f.T.Errorf("a room of the control pair took %v and ended with %+v", time.Since(since), got)
			}
		}
	}()
	return func() int { over <- true; return <-done }
}

// atRest requires that nothing is left of any room.
func (f *fixture) atRest() {
	f.T.Helper()
	if f.control != nil {
		f.control()
	}
	time.Sleep(25 * time.Second)
	for _, s := range f.sides {
		for i, e := range s.engines {
			if s.on[i].Down {
				continue
			}
			f.idle(s.name, e)
			if e.Decode != nil {
				f.untouched(s.name, e)
			}
		}
	}
	for _, m := range f.Nodes {
		if m.Down {
			continue
		}
		reply := make(chan actors.InFlight, 1)
		m.Fabric.System().Root.Send(actor.NewPID(m.Fabric.Address(), "kvferry/transport"), &actors.InspectTransport{Reply: func(n actors.InFlight) { reply <- n }})
		if n := <-reply; n.Writes+n.Queued+n.Grants+n.Rooms > 0 {
			f.T.Errorf("%s: in flight is %+v, want nothing", m.Self(), n)
		}
		if n := m.Rooms(); n > 0 {
			f.T.Errorf("%s: %d room actors are left", m.Self(), n)
		}
	}
}

func (f *fixture) idle(name string, e *harness.Engine) {
	f.T.Helper()
	ask := f.holding(e)
	if ask.PagesFree != ask.PagesTotal || ask.RowsFree != ask.RowsTotal || ask.Rooms+ask.Waiting+ask.Held+ask.Quarantined+ask.Unannounced > 0 {
		f.T.Errorf("%s %s holds %+v, want nothing", name, e.Rank, ask)
	}
}

func (f *fixture) holding(e *harness.Engine) actors.Holding {
	f.T.Helper()
	holding := func() (actors.Holding, error) { return e.Decode.Holding(f.Ctx(time.Second)) }
	if e.Prefill != nil {
		holding = func() (actors.Holding, error) { return e.Prefill.Holding(f.Ctx(time.Second)) }
	}
	h, err := holding()
	if err != nil {
		f.T.Errorf("%s: %v", e.Rank, err)
	}
	return h
}

// untouched requires the canaries outside the allowed ranges to be intact.
func (f *fixture) untouched(name string, e *harness.Engine) {
	f.T.Helper()
	wrong := 0
	for region, m := range e.Memory {
		canaries := bytes.Repeat([]byte{canary}, len(m.Bytes()))
		now := bytes.Clone(m.Bytes())
		for _, a := range f.allowed[e] {
			if a.region == uint32(region) {
				copy(now[a.from:a.from+a.bytes], canaries)
			}
		}
		if !bytes.Equal(now, canaries) {
			wrong += len(now) - bytes.Count(now, canaries[:1])
		}
	}
	if wrong > 0 {
		f.T.Errorf("%s %s: %d bytes were written outside the requested ranges", name, e.Rank, wrong)
	}
}
