package registry

import (
	"log/slog"
	"maps"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// If an instance exists only on an unreachable node, rooms with it fail at once. An instance that is
// also known from another node is not affected.
func TestInstancesOnUnreachableNodesCannotPair(t *testing.T) {
	engine := func(instance string, role messages.Role, local bool) pairing.EngineStatus {
		return pairing.EngineStatus{Engine: messages.Engine{Instance: instance}, Role: role, Local: local}
	}
	engines := []pairing.EngineStatus{
		engine("d", messages.Role_ROLE_DECODE, true), engine("p", messages.Role_ROLE_PREFILL, true), engine("moved", messages.Role_ROLE_PREFILL, false),
	}
	far := messages.Node{Name: "far", Incarnation: 1}
	got := unreachablePairs(engines, map[messages.Node]*Unreached{far: {Node: far, Instances: []string{"q", "moved"}, Why: "no route"}})
	if want := map[pairKey]string{{"q", "d"}: "no route", {"p", "q"}: "no route"}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// fixture runs a registry and records the messages that it sends to local engines.
type fixture struct {
	system   *actor.ActorSystem
	registry *actor.PID
	recorder *actor.PID
	received chan any // EngineAttached and PairUnfit
}

func newFixture(t *testing.T) *fixture {
	e := &fixture{received: make(chan any, 32)}
	e.system = actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	e.recorder = e.system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch m := c.Message().(type) {
		case *actors.EngineAttached, *actors.PairUnfit:
			e.received <- m
		}
	}))
	env := &actors.Env{System: e.system, Clock: actors.RealClock{}, Log: zap.NewNop()}
	e.registry = e.system.Root.Spawn(New(Config{
		Env: env, Self: messages.Node{Name: "near", Incarnation: 1}, Engines: e.recorder, Peer: func(messages.Node) *actor.PID { return e.recorder },
	}))
	t.Cleanup(func() { _ = e.system.Root.StopFuture(e.registry).Wait() })
	return e
}

func (e *fixture) send(m any) { e.system.Root.Send(e.registry, m) }

// described returns the engine descriptions of an instance whose only component has the given number
// of heads.
func described(t *testing.T, instance string, role messages.Role, tp, heads int) []*messages.EngineDescription {
	t.Helper()
	deployment := kv.Deployment{Model: kv.Model{ID: "m", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: []int{0}, Heads: heads, HeadBytes: 32, DType: kv.BF16},
	}}, TP: tp, DP: 1, PP: 1, PageTokens: 16, Layout: kv.NHD, MetaRows: 4, MetaRowBytes: 64}
	layout, reasons := deployment.Instance(8)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	var all []*messages.EngineDescription
	for _, e := range layout.Engines {
		regions := make([]*messages.Region, len(e.RegionBytes))
		for i, n := range e.RegionBytes {
			regions[i] = &messages.Region{Bytes: n, Keys: []*messages.RegionKey{{Provider: "tcp", Region: 1}}}
		}
		all = append(all, pairing.Describe(pairing.Described{
			Engine: messages.Engine{Instance: instance, Rank: e.Rank, Incarnation: 1}, Role: role,
			Model: layout.Model, DP: 1, PP: 1, CP: 1, TP: tp, Kv: e, Regions: regions,
		}))
	}
	return all
}

// The ranks of a server attach one after another. Every rank is notified of the instances on
// unreachable nodes, not just the first rank.
func TestEachRankIsNotifiedOfUnreachableInstances(t *testing.T) {
	e := newFixture(t)
	e.send(&Unreached{Node: messages.Node{Name: "far", Incarnation: 1}, Instances: []string{"p"}, Why: "no route"})
	for _, rank := range described(t, "d", messages.Role_ROLE_DECODE, 2, 2) {
		e.send(&actors.AttachEngine{Reply: e.recorder, Description: rank})
		for attached, notified := false, false; !attached || !notified; {
			select {
			case m := <-e.received:
				switch m := m.(type) {
				case *actors.EngineAttached:
					if attached = true; m.Err != nil {
						t.Fatal(m.Err)
					}
				case *actors.PairUnfit:
					notified = m.Prefill == "p" && m.Decode == "d" && m.Cause != nil
				}
			case <-time.After(5 * time.Second):
				t.Fatalf("%s: attached %v, notified that p is unreachable %v", rank.GetEngine().Engine(), attached, notified)
			}
		}
	}
}

// An unreachable node returns at another address with an incompatible instance. The last
// notification to the engines must give the reason for the incompatibility.
func TestIncompatibilityIsReportedWhenANodeBecomesReachable(t *testing.T) {
	e := newFixture(t)
	e.send(&Unreached{Node: messages.Node{Name: "far", Incarnation: 1}, Instances: []string{"p"}, Why: "no route"})
	e.send(&actors.AttachEngine{Reply: e.recorder, Description: described(t, "d", messages.Role_ROLE_DECODE, 1, 2)[0]})
	back := messages.Node{Name: "far", Incarnation: 2}
	e.send(&actors.LinkUp{Node: back, Address: "far:1", Generation: rdma.Generation{Number: 1}})
	e.send(&actors.FromPeer{Node: back, Body: &messages.Catalog{Version: 1, Parts: 1, Engines: described(t, "p", messages.Role_ROLE_PREFILL, 1, 4)}})
	done := make(chan struct{})
	e.send(&Status{Reply: func([]pairing.PairStatus, []pairing.EngineStatus) { close(done) }})
	<-done
	_ = e.system.Root.PoisonFuture(e.recorder).Wait() // wait until all messages are recorded
	close(e.received)
	var last *actors.PairUnfit
	for m := range e.received {
		if m, ok := m.(*actors.PairUnfit); ok {
			last = m
		}
	}
	if last == nil || last.Found == nil || last.Cause == nil {
		t.Errorf("the last notification is %+v, want the reason why p is incompatible", last)
	}
}
