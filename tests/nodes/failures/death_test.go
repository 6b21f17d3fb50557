package failures

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transfer"
)

// is reports whether a message has a type.
func is[T any](m any) bool {
	_, ok := m.(T)
	return ok
}

// roomEvent reports whether a message from an engine to its room has an event of a type.
func roomEvent[T transfer.Event](m any) bool {
	d, ok := m.(*engine.Deliver)
	return ok && slices.ContainsFunc(d.Events, func(ev transfer.Event) bool { return is[T](ev) })
}

// A dead room actor is not restarted. Its engine ends what was in flight, the room fails on all ranks,
// its pages are freed, and the next room works.
func TestDeadRoomActorEndsItsRoomAndFreesItsPages(t *testing.T) {
	for name, kill := range map[string]struct {
		host string
		when func(any) bool
	}{
		"sender with a grant":       {"10.0.0.1", roomEvent[transfer.Received]},
		"sender that a grant opens": {"10.0.0.1", is[*actor.Started]},
		"sender with writes landed": {"10.0.0.1", is[*actors.WriteDone]},
		"sender at its chunk":       {"10.0.0.1", roomEvent[transfer.Chunk]},
		"receiver with a grant":     {"10.0.0.3", is[*actors.GrantInstalled]},
		"receiver with arrivals":    {"10.0.0.3", is[*actors.GrantArrived]},
		"receiver at its revoke":    {"10.0.0.3", is[*actors.GrantRevoked]},
	} {
		t.Run(name, func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				inject, killed := harness.PanicOnce(func(id string) bool { return strings.Contains(id, "/room-") }, kill.when)
				w.Config = func(host string, c *node.Config) {
					if host == kill.host {
						inject(c)
					}
				}
				p := harness.NewPair(w)
				p.Wait()
				sent, received := p.Carry(harness.Ask{Room: 1, Length: 100}, name == "sender with a grant")
				if !killed.Load() {
					t.Fatal("nothing was killed")
				}
				all := append(sent, received)
				for i, r := range all {
					if r.Complete {
						t.Errorf("caller %d is complete", i)
					}
					if !strings.Contains(r.Cause, "actor failed") && !strings.Contains(r.Cause, "engine") {
						t.Errorf("caller %d: cause is %q", i, r.Cause)
					}
				}
				p.Complete(p.Carry(harness.Ask{Room: 2, Length: 100}, true))
				p.AtRest()
			})
		})
	}
}

// When an engine's actor dies, its peers see the engine as lost, and it can be attached again.
func TestDeadEngineActorIsADetach(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		inject, killed := harness.PanicOnce(func(id string) bool {
			return strings.Contains(id, "/engines/d-dp0-pp0-cp0-tp0") && !strings.Contains(id, "/room-")
		}, func(m any) bool {
			_, ok := m.(*actors.RoomEffects)
			return ok
		})
		w.Config = func(_ string, c *node.Config) { inject(c) }
		p := harness.NewPair(w)
		p.Wait()
		since := time.Now()
		sent, _ := p.SendTo(harness.Ask{Room: 1, Length: 100})
		if !killed.Load() {
			t.Fatal("nothing was killed")
		}
		for i, s := range sent {
			if s.Complete || !strings.Contains(s.Cause, "d(") {
				t.Errorf("prefill rank %d: %+v, want a cause that names the engine", i, s)
			}
		}
		if took := time.Since(since); took > 5*time.Second {
			t.Errorf("took %v, want at most 5s", took)
		}
		p.Decode = w.Attach(p.Nodes[2], "d", harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 128), kv.Rank{}, false)
		p.Wait()
		p.Complete(p.Carry(harness.Ask{Room: 2, Length: 100}, true))
		p.AtRest()
	})
}

// When a top-level actor dies, the whole node stops with an error that names the actor, and its peers'
// rooms fail.
func TestANodeStopsWhenATopLevelActorDies(t *testing.T) {
	for _, name := range []string{actors.TransportName, actors.RegistryName, actors.PeersName, actors.EnginesName} {
		t.Run(name, func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				arm := &atomic.Bool{}
				inject, _ := harness.PanicOnce(func(id string) bool { return id == "kvferry/"+name }, func(any) bool { return arm.Load() })
				w.Config = func(host string, c *node.Config) {
					if host == "10.0.0.3" {
						inject(c)
					}
				}
				p := harness.NewPair(w)
				p.Wait()
				arm.Store(true)
				w.Attach(w.Start("extra", "10.0.0.4"), "q", p.Prefill[0].Layout, p.Prefill[0].Rank, true) // a new link involves all four actors
				select {
				case <-p.Nodes[2].Done():
				case <-time.After(20 * time.Second):
					t.Fatal("the node is still running")
				}
				if err := p.Nodes[2].Err(); err == nil || !strings.Contains(err.Error(), name) {
					t.Errorf("the node ended with %v, want the actor's name", err)
				}
				p.Nodes[2].Close(w.Ctx(5 * time.Second))
				p.Nodes[2].Down = true
				p.Decode = nil
				for i, s := range p.Send(harness.Ask{Room: 1, Length: 100, Wait: 10 * time.Second}) {
					if s.Complete {
						t.Errorf("prefill rank %d is complete", i)
					}
				}
				p.AtRest()
			})
		})
	}
}
