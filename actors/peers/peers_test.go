package peers_test

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/actors"
	"kvferry/actors/peers"
	"kvferry/messages"
)

// startSupervisor starts a supervisor without the other actors of a node.
func startSupervisor(t *testing.T, log *zap.Logger) (*actors.Env, *actor.PID) {
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	env := &actors.Env{System: system, Clock: actors.RealClock{}, Log: log}
	missing := actor.NewPID(system.Address(), "missing")
	props, err := peers.New(peers.Config{
		Env: env, Self: messages.Node{Name: "a", Incarnation: 1}, Started: time.Now(), Endpoints: []*messages.Endpoint{{Provider: "mem"}},
		Registry: missing, Engines: missing, Transport: missing,
	})
	if err != nil {
		t.Fatal(err)
	}
	top, err := system.Root.SpawnNamed(props, env.Names.Peers())
	if err != nil {
		t.Fatal(err)
	}
	return env, top
}

// A peer actor that stops is replaced by a new one with the same name. The supervisor must not
// attribute the old actor's termination to the new one, or the new one would run untracked.
func TestTheSupervisorTracksARestartedPeerActor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, top := startSupervisor(t, zap.NewNop())
		system := env.System
		other, b := messages.Node{Name: "other", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
		peer := actor.NewPID(system.Address(), env.Names.Peer(peers.Name(b)))
		for round := range 200 { // repeat, because the result depends on map iteration order
			system.Root.Send(top, &actors.NodeUp{Node: other, Address: "nonhost"})
			system.Root.Send(top, &actors.NodeUp{Node: b, Address: "nonhost"})
			system.Root.Send(top, &actors.NodeDown{Node: other})
			synctest.Wait()
			system.Root.Stop(peer)
			synctest.Wait()
			if _, ok := system.ProcessRegistry.GetLocal(peer.Id); !ok {
				t.Fatalf("round %d: the peer actor was not restarted", round)
			}
			system.Root.Send(top, &actors.NodeDown{Node: b})
			synctest.Wait()
			if _, ok := system.ProcessRegistry.GetLocal(peer.Id); ok {
				t.Fatalf("round %d: the peer actor still runs after its node went down", round)
			}
		}
		system.Root.Stop(top)
		time.Sleep(3 * time.Second)
	})
}

// While the supervisor fences a session for an exited peer actor, the transport sends it that session's reports.
func TestTheSupervisorAcceptsEveryReportOfASession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logged := observer.New(zap.WarnLevel)
		env, top := startSupervisor(t, zap.New(core))
		for _, m := range []any{&actors.SessionUp{}, &actors.DataMoved{}, &actors.FenceLink{}, &actors.SessionDown{}, &actors.SessionFenced{}} {
			env.System.Root.Send(top, m)
		}
		env.System.Root.Poison(top)
		time.Sleep(3 * time.Second)
		for _, entry := range logged.All() {
			t.Errorf("got the log entry %q %v, want none", entry.Message, entry.ContextMap())
		}
	})
}
