//lint:file-ignore SA1019 The deprecated kit for custom actors must keep working.

package rooms

import (
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/actors/peers"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transfer"
)

// eagerPrefill is a custom engine actor. It sends 64 tokens from the same pages for every grant.
type eagerPrefill struct {
	*actors.Engine
	at kv.Placement
}

func (e *eagerPrefill) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		e.Start(c)
	case *actors.MemoryRegistered:
		e.OnMemoryRegistered(c, m)
	case *actors.EngineAttached:
		e.OnAttached(c, m)
	case *actors.FromPeer:
		in, ok := e.Arrive(c, m, transfer.Opens, nil)
		if ok && in.Room == nil {
			in.Room = &actors.RoomBase{ID: in.ID, Peer: in.From.Instance}
			e.Add(c, in.Room, actors.NewRoom(e.Env, in.ID, func(now time.Time) (transfer.Machine, []transfer.Effect, error) {
				s, effects := transfer.NewSender(now, transfer.SenderConfig{Self: e.Self, Room: in.ID, Limits: e.Rooms, Announced: true})
				return s, effects, nil
			}))
			e.Pair(c, in.Room)
			e.StampMeta(e.at.MetaRow, in.ID)
			e.Tell(c, in.Room, transfer.Chunk{To: 64, Last: true, Source: e.at})
		}
		if ok {
			e.Tell(c, in.Room, transfer.Received{From: in.From, Body: in.Body})
		}
	case *actors.RoomEffects:
		for _, effect := range m.Effects {
			e.carry(c, e.Room(m.Room), effect)
		}
	case *actors.WriteDone:
		e.TellID(c, m.Room, transfer.Written{Write: m.Write, Generation: m.Generation, Outcome: m.Outcome, Arrivals: m.Arrivals})
	case *actors.WriteNotTaken:
		e.TellID(c, m.Room, transfer.NotTaken{Write: m.Write, Err: m.Err})
	case *actor.Terminated:
		e.OnTerminated(c, m)
	case *actors.RoomGone:
		e.Remove(e.ByActor(m.Actor))
		e.Drained(0)
	case *actors.DrainEngine:
		e.OnDrain(m, 0)
	default:
		e.OnLink(c, m)
	}
}

func (e *eagerPrefill) carry(c actor.Context, r *actors.RoomBase, effect transfer.Effect) {
	switch f := effect.(type) {
	case transfer.Send:
		e.Send(c, r, f.To, f.Body)
	case transfer.Post:
		target, node, _ := e.RegionsOf(r, f.To)
		c.Send(e.Transport, &actors.PostWrite{Owner: c.Self(), Room: r.ID, Tag: 1, Node: node, Write: f.Write, Grant: f.Grant, Source: e.Regions, Target: target, Copies: f.Copies})
	case transfer.Closed:
		r.Closed = true
		c.Poison(r.PID)
	}
}

func TestACustomEngineActorMovesARoom(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		talked := watchEnvelopes(w)
		others := w.Config
		w.Config = func(name string, c *node.Config) { // a custom actor cannot sum, so its rooms must go unchecked
			others(name, c)
			verifyAll(name, c)
		}
		o := harness.NewOne(w)
		if err := o.P.Prefill.Detach(w.Ctx(time.Minute)); err != nil {
			t.Fatal(err)
		}
		env := &actors.Env{System: o.A.Fabric.System(), Clock: actors.RealClock{}, Log: zap.NewNop()}
		pid := func(id string) *actor.PID { return actors.PID(env.System.Address(), id) }
		e, err := actors.NewEngine(actors.EngineConfig{
			Env: env, Self: messages.Engine{Instance: "custom", Incarnation: 1}, Node: o.A.Self(), Layout: o.PrefillLayout, Memory: o.P.Memory,
			Registry: pid(env.Names.Registry()), Transport: pid(env.Names.Transport()),
			Peer: func(n messages.Node) *actor.PID { return pid(env.Names.Peer(peers.Name(n))) },
		}, messages.Role_ROLE_PREFILL)
		if err != nil {
			t.Fatal(err)
		}
		at, _ := actors.NewPools(e.Layout, e.Self.Rank, 1).Take(0, 64)
		o.P.Fill(1, at, 0, 64)
		env.System.Root.Send(pid(env.Names.Engines()), &actors.SpawnEngine{
			Engine: e.Self, Props: env.Props(func() actor.Actor { return &eagerPrefill{e, at} }), Reply: func(*actor.PID, error) {}, Gone: func() {},
		})
		if got := (&harness.Pair{Cluster: w, Decode: o.D}).Receive(harness.Ask{Room: 1, Length: 64, From: "custom"}); !got.Complete {
			t.Error(got.Cause)
		}

		// The engine must also serve a node that joins later, over a link that has gone idle.
		later := w.Attach(w.Start("c", "10.0.0.3"), "e", o.DecodeLayout, kv.Rank{}, false)
		w.WaitIdle()
		talked()
		time.Sleep(2 * linkLimits.ReprobeEvery)
		if got := talked(); got != "" {
			t.Errorf("without rooms: got messages between %q, want none", got)
		}
		o.P.Fill(2, at, 0, 64)
		if got := (&harness.Pair{Cluster: w, Decode: later}).Receive(harness.Ask{Room: 2, Length: 64, From: "custom"}); !got.Complete {
			t.Error(got.Cause)
		}
	})
}
