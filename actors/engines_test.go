package actors_test

import (
	"testing"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
)

// An engine that is stopped while it waits for its rank is never spawned. Its memory may already be
// unmapped, and no further StopEngine would arrive.
func TestAnEngineStoppedWhileWaitingIsNeverSpawned(t *testing.T) {
	env, _ := newEnv()
	defer env.System.Shutdown()
	ends := make(chan *actors.EndOwner, 1)
	transport := env.System.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		if m, ok := c.Message().(*actors.EndOwner); ok {
			ends <- m
		}
	}))
	registry := env.System.Root.Spawn(actor.PropsFromFunc(func(actor.Context) {}))
	engines := env.System.Root.Spawn(actors.NewEngines(env, messages.Node{Name: "n"}, transport, registry, nil))

	begun := make(chan uint64, 3)
	spawn := func(incarnation uint64) <-chan error {
		reply := make(chan error, 1)
		env.System.Root.Send(engines, &actors.SpawnEngine{
			Engine: messages.Engine{Instance: "e", Incarnation: incarnation},
			Props: actor.PropsFromFunc(func(c actor.Context) {
				if _, ok := c.Message().(*actor.Started); ok {
					begun <- incarnation
				}
			}),
			Reply: func(_ *actor.PID, err error) { reply <- err },
			Gone:  func() {},
		})
		return reply
	}
	stop := func(incarnation uint64) <-chan int {
		done := make(chan int, 1)
		env.System.Root.Send(engines, &actors.StopEngine{Engine: messages.Engine{Instance: "e", Incarnation: incarnation}, Done: func(open int) { done <- open }})
		return done
	}
	if err := <-spawn(1); err != nil {
		t.Fatal(err)
	}
	stopped := stop(1)
	end := <-ends // the first engine still has writes in flight and holds the rank
	second := spawn(2)
	<-stop(2)
	third := spawn(3)
	end.Done(0)
	<-stopped
	if err := <-second; err == nil {
		t.Error("the stopped engine was spawned")
	}
	if err := <-third; err != nil {
		t.Errorf("the next engine: %v", err)
	}
	if first, next := <-begun, <-begun; first != 1 || next != 3 {
		t.Errorf("engines %d and %d began, want 1 and 3", first, next)
	}
}

// An engine that attaches again waits until the actor of its previous attachment has stopped.
func TestAnEngineWaitsForItsPredecessorToStop(t *testing.T) {
	env, _ := newEnv()
	defer env.System.Shutdown()
	transport := env.System.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		if m, ok := c.Message().(*actors.EndOwner); ok {
			m.Done(0)
		}
	}))
	registry := env.System.Root.Spawn(actor.PropsFromFunc(func(actor.Context) {}))
	engines := env.System.Root.Spawn(actors.NewEngines(env, messages.Node{Name: "n"}, transport, registry, nil))
	ending, end := make(chan bool), make(chan bool)
	attached := make(chan error, 2)
	for incarnation := range uint64(2) {
		env.System.Root.Send(engines, &actors.SpawnEngine{
			Engine: messages.Engine{Instance: "e", Incarnation: incarnation},
			Props: actor.PropsFromFunc(func(c actor.Context) {
				if _, ok := c.Message().(*actor.Stopping); ok && incarnation == 0 {
					close(ending)
					<-end
				}
			}),
			Reply: func(_ *actor.PID, err error) { attached <- err },
			Gone:  func() {},
		})
		if incarnation == 0 {
			env.System.Root.Send(engines, &actors.StopEngine{Engine: messages.Engine{Instance: "e"}, Done: func(int) {}})
			<-ending
		}
	}
	env.System.Root.Send(engines, &actors.StopEngine{Engine: messages.Engine{Instance: "another"}, Done: func(int) { close(end) }}) // handled after the second SpawnEngine
	for range 2 {
		if err := <-attached; err != nil {
			t.Error(err)
		}
	}
}
