package node

import (
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
)

// child describes an actor for the root to spawn.
type child struct {
	name  string
	props *actor.Props
}

// root supervises the node's top-level actors. If one of them dies, root stops them all, because the
// others depend on the state that was lost. Stopping fences every transfer in flight. To recover,
// the program must start a new node.
type root struct {
	env      *actors.Env
	children []child
	started  func(error)
	failed   func(error)
	stopped  func()

	// Owned by Receive.
	names    map[string]string // child names by PID
	stopping bool
}

// newRoot returns the Props of the root actor. The actor calls started once, with the result of
// spawning its children. It calls failed at most once, if a child dies later. It calls stopped once,
// after all its descendants have stopped.
func newRoot(env *actors.Env, children []child, started, failed func(error), stopped func()) *actor.Props {
	return env.TopProps(func() actor.Actor {
		return &root{env: env, children: children, started: started, failed: failed, stopped: stopped, names: map[string]string{}}
	})
}

// Receive implements actor.Actor.
func (r *root) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		r.onStarted(c)
	case *actor.Terminated:
		r.onTerminated(c, m)
	case *actor.Stopping:
		r.stopping = true
	case *actor.Stopped:
		r.stopped()
	case *actor.Restarting:
	default:
		r.env.Unexpected(c)
	}
}

func (r *root) onStarted(c actor.Context) {
	for _, child := range r.children {
		pid, err := c.SpawnNamed(child.props, child.name)
		if err != nil {
			r.started(fmt.Errorf("spawn %s: %w", child.name, err))
			c.Stop(c.Self())
			return
		}
		r.names[pid.GetId()] = child.name
	}
	r.started(nil)
}

func (r *root) onTerminated(c actor.Context, m *actor.Terminated) {
	if r.stopping {
		return
	}
	r.stopping = true
	r.failed(fmt.Errorf("actor %s failed; see the log for the reason", r.names[m.Who.GetId()]))
	c.Stop(c.Self())
}
