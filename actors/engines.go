package actors

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/engine"
	"kvferry/internal/servername"
	"kvferry/messages"
	"kvferry/pairing"
)

// SpawnEngine asks the supervisor of the engines to start the actor of an engine.
type SpawnEngine struct {
	Engine messages.Engine
	Props  *actor.Props
	Reply  func(*actor.PID, error)
	Gone   func()         // called once, when the actor has exited
	Quiet  func()         // called once, when nothing can touch the engine's memory any more; may be nil
	Memory *engine.Memory // refused if another engine owns a byte of it; nil skips the check
}

// StopEngine detaches an engine. Done is called when the actor has exited and its writes and grants have
// ended. open is the number of grants that could not be closed. Peers may still write to the engine's
// memory under those grants.
//
// The supervisor forgets a stopped or crashed engine once the transport has called EndOwner.Done. A
// StopEngine that arrives later gets 0 for open, even if grants are still open. In that case, only
// SpawnEngine.Quiet shows that the memory is safe to unmap.
type StopEngine struct {
	Engine messages.Engine
	Done   func(open int)
}

// DrainEngines drains every engine of the node, including those that attach later.
type DrainEngines struct{ Done func() }

// engineEnded reports that the transport has ended the writes and grants of a stopped engine.
type engineEnded struct {
	entry *engineEntry
	open  int // grants that could not be closed
}

// engineQuiet reports that nothing can touch the memory of a stopped engine any more.
type engineQuiet struct{ engine messages.Engine }

// Engines supervises the engine actors of a node and broadcasts link and pairing events to them. When an
// engine exits, Engines asks the transport to end the engine's writes and grants. Until the transport
// answers, the registry still lists the engine, and no other engine can take its rank or its memory.
type Engines struct {
	env       *Env
	self      messages.Node
	transport *actor.PID
	registry  *actor.PID
	peer      func(messages.Node) *actor.PID

	engines map[messages.Engine]*engineEntry // keyed by place(engine)
	owners  engine.Owners
	drops   *engine.Drops
	timer   *Timer // for drops

	draining bool
}

type engineEntry struct {
	engine  messages.Engine
	pid     *actor.PID
	gone    func()
	quiet   func()
	ended   bool           // the actor has exited, but writes and grants may remain
	done    []func(int)    // pending StopEngine callbacks
	drained []func()       // pending DrainEngines callbacks
	next    []*SpawnEngine // engines that wait for this one's rank or memory
}

// place returns an engine's instance and rank, without the incarnation.
func place(e messages.Engine) messages.Engine {
	e.Incarnation = 0
	return e
}

// NewEngines returns the Props of the supervisor of the engines.
func NewEngines(env *Env, self messages.Node, transport, registry *actor.PID, peer func(messages.Node) *actor.PID) *actor.Props {
	return env.Props(func() actor.Actor {
		return &Engines{env: env, self: self, transport: transport, registry: registry, peer: peer, engines: map[messages.Engine]*engineEntry{}, drops: engine.NewDrops()}
	})
}

// Receive implements actor.Actor.
func (e *Engines) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *SpawnEngine:
		e.onSpawnEngine(c, m)
	case *StopEngine:
		e.onStopEngine(c, m)
	case *DrainEngines:
		e.onDrainEngines(c, m)
	case *engineEnded:
		e.onEngineEnded(c, m)
	case *FromPeer:
		e.onFromPeer(c, m)
	case *engineQuiet:
		e.owners.Release(m.engine)
	case *engine.Drop:
		e.stepDrops(c, m)
	case *pairing.Seen:
		e.stepDrops(c, m)
		e.forward(c, m)
	case *Tick:
		if m.Live() {
			e.stepDrops(c, engine.Tick{})
		}
	case *EngineLost, *PairUp, *PairWaiting, *PairUnfit, *PairDown, *LinkUp, *LinkDown, *LinkSuspect, *LinkFenced, *LinkLost, *LinkUnused, *WritesLand,
		*pairing.SilentEngines, *engine.Partners:
		e.forward(c, m)
	case *actor.Terminated:
		e.onTerminated(c, m)
	case *actor.Started:
		e.timer = NewTimer(e.env, c)
	case *actor.Stopping:
		e.timer.Stop()
	case *actor.Stopped, *actor.Restarting:
	default:
		e.env.Unexpected(c)
	}
}

func (e *Engines) stepDrops(c actor.Context, ev engine.Event) {
	for _, m := range e.drops.Step(e.env.Clock.Now(), ev) {
		e.env.sendToNode(c, m, e.self, e.peer, c.Self())
	}
	e.timer.At(e.drops.Deadline())
}

// claim reserves the rank and the memory of a new engine. On a conflict it returns an error and the
// engine that is in the way.
func (e *Engines) claim(m *SpawnEngine) (messages.Engine, error) {
	if old := e.engines[place(m.Engine)]; old != nil {
		return old.engine, fmt.Errorf("engine %s is attached to this node already, as %s: %s", m.Engine, old.engine, servername.Taken)
	}
	if m.Memory == nil {
		return m.Engine, nil
	}
	return e.owners.Claim(m.Memory)
}

func (e *Engines) onSpawnEngine(c actor.Context, m *SpawnEngine) {
	if other, err := e.claim(m); err != nil {
		if old := e.engines[place(other)]; old != nil && (old.ended || len(old.done) > 0) { // it is stopping
			old.next = append(old.next, m)
		} else {
			m.Reply(nil, err)
		}
		return
	}
	pid, err := c.SpawnNamed(m.Props, EngineActorName(m.Engine))
	if err != nil {
		e.owners.Release(m.Engine)
		m.Reply(nil, fmt.Errorf("engine %s: %w", m.Engine, err))
		return
	}
	e.engines[place(m.Engine)] = &engineEntry{engine: m.Engine, pid: pid, gone: m.Gone, quiet: m.Quiet}
	if e.draining {
		c.Send(pid, &DrainEngine{Done: func() {}})
	}
	e.env.routes.engines.put(m.Engine, pid)
	for _, seen := range e.drops.Prefills() {
		c.Send(pid, seen)
	}
	m.Reply(pid, nil)
}

func (e *Engines) onStopEngine(c actor.Context, m *StopEngine) {
	entry := e.engines[place(m.Engine)]
	if entry == nil || entry.engine != m.Engine {
		for _, entry := range e.engines {
			entry.dropNext(m.Engine)
		}
		m.Done(0)
		return
	}
	entry.done = append(entry.done, m.Done)
	if !entry.ended {
		c.Stop(entry.pid)
	}
}

// dropNext refuses an engine that is stopped while it waits for this entry.
func (entry *engineEntry) dropNext(stopped messages.Engine) {
	entry.next = slices.DeleteFunc(entry.next, func(m *SpawnEngine) bool {
		if m.Engine != stopped {
			return false
		}
		m.Reply(nil, fmt.Errorf("engine %s was stopped while it waited for %s to stop", stopped, entry.engine))
		return true
	})
}

// onDrainEngines calls Done when every engine has drained or exited.
func (e *Engines) onDrainEngines(c actor.Context, m *DrainEngines) {
	e.draining = true
	var left atomic.Int64 // the engines answer from their own actors
	left.Store(int64(len(e.engines)) + 1)
	one := func() {
		if left.Add(-1) == 0 {
			m.Done()
		}
	}
	for _, entry := range e.engines {
		once := sync.OnceFunc(one)
		if entry.ended {
			once()
			continue
		}
		entry.drained = append(entry.drained, once)
		c.Send(entry.pid, &DrainEngine{Done: once})
	}
	one()
}

// onFromPeer handles a message that Env.Route could not give to an engine.
func (e *Engines) onFromPeer(c actor.Context, m *FromPeer) {
	room, ok := m.Body.(*messages.Room)
	if !ok {
		e.env.Unexpected(c)
		return
	}
	if _, ok := room.Unwrap().(*messages.DroppedAck); ok { // the engine that sent the drop may be gone
		e.stepDrops(c, m)
		return
	}
	to := room.GetTo().Engine()
	if entry := e.engines[place(to)]; entry != nil && !entry.ended {
		c.Send(entry.pid, m)
		return
	}
	if _, ok := room.Unwrap().(*messages.Answer); ok {
		return // answering an answer could loop
	}
	answer := messages.NewRoom(room.ID(), to, room.GetFrom().Engine(), &messages.Answer{
		Field: "to", Got: to.String(), Want: "an engine that is attached to this node",
	})
	e.env.sendToNode(c, &ToPeer{Node: m.Node, Body: answer}, e.self, e.peer, c.Self())
}

func (e *Engines) forward(c actor.Context, m any) {
	for _, entry := range e.engines { // iteration order does not matter
		if !entry.ended {
			c.Send(entry.pid, m)
		}
	}
}

// onTerminated asks the transport to clean up after an engine that has stopped or crashed.
func (e *Engines) onTerminated(c actor.Context, m *actor.Terminated) {
	for _, entry := range e.engines {
		if !entry.pid.Equal(m.Who) || entry.ended {
			continue
		}
		entry.ended = true
		e.env.routes.engines.remove(entry.engine)
		entry.gone()
		for _, drained := range entry.drained {
			drained()
		}
		self, root := c.Self(), e.env.System.Root
		done := func(open int) { root.Send(self, &engineEnded{entry: entry, open: open}) }
		c.Send(e.transport, &EndOwner{Owner: entry.pid, Done: done, Quiet: func() {
			root.Send(self, &engineQuiet{entry.engine})
			if entry.quiet != nil {
				entry.quiet()
			}
		}})
	}
}

// onEngineEnded removes an engine from the registry and starts the engines that waited for it.
func (e *Engines) onEngineEnded(c actor.Context, m *engineEnded) {
	entry := m.entry
	if m.open > 0 {
		e.env.Log.Error("engine stopped with grants that could not be closed", zap.Stringer("engine", entry.engine), zap.Int("grants", m.open))
	} else {
		e.owners.Release(entry.engine) // do not wait for engineQuiet: the engines in entry.next claim the memory below
	}
	delete(e.engines, place(entry.engine))
	c.Send(e.registry, &DetachEngine{Engine: entry.engine, Cause: detached(entry.engine)})
	for _, done := range entry.done {
		done(m.open)
	}
	for _, next := range entry.next {
		e.onSpawnEngine(c, next)
	}
}

func detached(e messages.Engine) *messages.Cause {
	return messages.NewCause(messages.CauseKind_CAUSE_DETACHED, "engine "+e.String()+" was detached", e.String())
}
