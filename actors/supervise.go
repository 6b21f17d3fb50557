package actors

import (
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors/observe"
)

// StopOnPanic is the supervision strategy of all actors: a child that panics is stopped. It is never
// restarted, because it would have forgotten its writes in flight. The parent receives *actor.Terminated
// and cleans up.
var StopOnPanic actor.SupervisorStrategy = stopOnPanic{}

type stopOnPanic struct{}

// HandleFailure stops the child and publishes an event for metrics.
func (stopOnPanic) HandleFailure(system *actor.ActorSystem, supervisor actor.Supervisor, child *actor.PID,
	_ *actor.RestartStatistics, reason, _ any) {
	system.EventStream.Publish(&actor.SupervisorEvent{Child: child, Reason: reason, Directive: actor.StopDirective})
	supervisor.StopChildren(child)
}

// cell wraps an actor to log a panic with its stack, which the runtime does not do. It then passes the
// panic on, unless the actor is already stopping: the runtime would never finish that stop. A middleware
// could do the same, but costs an allocation per message.
type cell struct {
	env      *Env
	actor    actor.Actor
	stopping bool
}

// Receive implements actor.Actor.
func (k *cell) Receive(c actor.Context) {
	if _, ok := c.Message().(*actor.Stopping); ok {
		k.stopping = true
	}
	defer k.crashed(c)
	k.actor.Receive(c)
}

// crashed handles a panic in Receive.
func (k *cell) crashed(c actor.Context) {
	r := recover()
	if r == nil {
		return
	}
	k.env.Recorder.Count(observe.Panics)
	k.env.Log.Error("actor panicked",
		zap.String("pid", c.Self().GetId()),
		zap.String("message", fmt.Sprintf("%T", c.Message())),
		zap.Bool("stopping", k.stopping),
		zap.Any("reason", r),
		zap.StackSkip("stack", 1))
	if !k.stopping {
		panic(r)
	}
}

// Unexpected logs a message that an actor cannot handle. That is a bug, but no reason to crash.
func (e *Env) Unexpected(c actor.Context) {
	e.Log.Error("unexpected message", zap.String("pid", c.Self().GetId()), zap.String("type", fmt.Sprintf("%T", c.Message())))
}
