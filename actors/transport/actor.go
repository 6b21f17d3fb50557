// Package transport provides the actor that owns the providers. It registers memory, starts and fences
// sessions, posts writes, installs grants, and turns the providers' events into messages. Writes that involve an
// engine with a ring pass through a ring.Machine on their way to a provider.
package transport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/actors/observe"
	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// pumped is a batch of events from one provider.
type pumped struct {
	provider *provider
	events   []rdma.Event
}

// pumpEnded reports that a provider has no more events.
type pumpEnded struct {
	provider *provider
	err      error
}

const (
	// pumpEvents is the most events that one Poll takes. Each batch costs one message.
	pumpEvents = 256

	// movedEvery is the shortest interval between two equal DataMoved messages for one session. Like a
	// ping, DataMoved only has to show that the link works, so ten messages per ping interval are enough.
	movedEvery = 50 * time.Millisecond

	// packetBytesMost is the size of a jumbo frame. A network that passes no longer write may still be unable to carry a cache.
	packetBytesMost = 9 << 10
)

// Actor owns the providers of a node.
type Actor struct {
	env       *actors.Env
	self      messages.Node
	providers []*provider

	sessions map[string]*session // keyed by Node.String
	grants   map[rdma.GrantID]*grant
	tags     map[rdma.Tag]*tag
	memory   map[string]*registration // keyed by the ID of the engine's actor
	endings  map[*ending]bool         // stopped engines whose memory is still registered
	stale    map[string]uint64        // refused data from peers, counted by reason
	timer    *actors.Timer            // for endings
	rings    rings

	// The actor's background goroutines only poll providers, and register, sum and deregister memory.
	sendSelf  func(m any)
	stopPumps context.CancelFunc
	pumps     sync.WaitGroup
}

// provider is a provider with its writes in flight.
type provider struct {
	rdma.Provider
	nextWrite rdma.WriteID
	writes    map[rdma.WriteID]*write // accepted and not completed
}

// New returns the Props of the transport actor. It needs at least one provider, and their names must
// differ. The actor closes the providers when it stops.
func New(env *actors.Env, self messages.Node, providers []rdma.Provider) (*actor.Props, error) {
	seen := map[string]bool{}
	for _, p := range providers {
		if seen[p.Name()] {
			return nil, fmt.Errorf("transport: provider %q is given twice", p.Name())
		}
		seen[p.Name()] = true
	}
	if len(providers) == 0 {
		return nil, errors.New("transport: no provider is given, want at least one")
	}
	return env.Props(func() actor.Actor {
		a := &Actor{
			env: env, self: self,
			sessions: map[string]*session{},
			grants:   map[rdma.GrantID]*grant{},
			tags:     map[rdma.Tag]*tag{},
			memory:   map[string]*registration{},
			endings:  map[*ending]bool{},
			stale:    map[string]uint64{},
			rings:    rings{machine: ring.New(ring.Limits{Standstill: env.Standstill, NeedsDirect: env.Paths.RequireDirect}, env.NewGrantID), owners: map[messages.Engine]*registration{}},
		}
		for _, p := range providers {
			a.providers = append(a.providers, &provider{Provider: p, writes: map[rdma.WriteID]*write{}})
		}
		return a
	}), nil
}

// Receive implements actor.Actor.
func (a *Actor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		a.onStarted(c)
	case *pumped:
		a.onPumped(c, m)
	case *pumpEnded:
		a.onPumpEnded(m)
	case *actors.RegisterMemory:
		a.onRegisterMemory(m)
	case *registered:
		a.onRegistered(c, m)
	case *scratchRegistered:
		a.onScratchRegistered(c, m)
	case *deregistered:
		a.onDeregistered(m)
	case *actors.EndOwner:
		a.onEndOwner(c, m)
	case *actors.ConnectSession:
		a.onConnectSession(c, m)
	case *actors.FenceSession:
		a.onFenceSession(c, m)
	case *actors.LinkLost: // sent only if no new link follows
		a.forget(m.Node)
	case *actors.PostWrite:
		a.onPostWrite(c, m)
	case *actors.QuiesceRoom:
		a.onQuiesceRoom(c, m)
	case *actors.InstallGrant:
		a.onInstallGrant(c, m)
	case *actors.RevokeGrant:
		a.onRevokeGrant(c, m)
	case *actors.FromPeer:
		a.stepRings(c, ring.Received{Node: m.Node, Message: m.Body.(*messages.Ring)})
	case engine.Done:
		a.stepRings(c, ring.Done(m))
	case engine.Mapped:
		a.onMapped(c, m)
	case ring.Lost:
		a.stepRings(c, m)
	case *engine.SumFor:
		a.onSum(c, m)
	case *summed:
		a.onSummed(c, m)
	case ring.Damaged:
		a.stepRings(c, m)
	case *actors.Tick:
		switch {
		case !m.Live():
		case m.T == a.rings.timer:
			a.stepRings(c, ring.Tick{})
		default:
			a.onTick(c)
		}
	case *actors.InspectTransport:
		m.Reply(a.inFlight())
	case *actors.InspectRings:
		m.Reply(a.rings.machine.WaitsFor(m.Engine))
	case *actor.Stopping:
		a.onStopping()
	case *actor.Stopped, *actor.Restarting:
	default:
		a.env.Unexpected(c)
	}
}

func (a *Actor) onStarted(c actor.Context) {
	a.timer, a.rings.timer = actors.NewTimer(a.env, c), actors.NewTimer(a.env, c)
	ctx, cancel := context.WithCancel(context.Background())
	a.stopPumps = cancel
	self, root := c.Self(), a.env.System.Root
	a.sendSelf = func(m any) { root.Send(self, m) }
	for _, p := range a.providers {
		take := pump(ctx, p, a.sendSelf)
		if a.env.Pump != nil {
			a.env.Pump(p.Provider, take)
			continue
		}
		a.pumps.Go(func() {
			for take() {
			}
		})
	}
}

// pump returns a function that waits for one batch of events. It returns false once the provider is
// closed.
func pump(ctx context.Context, p *provider, send func(any)) (take func() bool) {
	events := make([]rdma.Event, pumpEvents)
	return func() bool {
		n, err := p.Poll(ctx, events)
		if n > 0 {
			send(&pumped{provider: p, events: slices.Clone(events[:n])})
			clear(events[:n])
		}
		if err != nil {
			send(&pumpEnded{provider: p, err: err})
		}
		return err == nil
	}
}

func (a *Actor) onPumped(c actor.Context, m *pumped) {
	for _, ev := range m.events {
		switch ev := ev.(type) {
		case rdma.Connected:
			a.connected(c, ev)
		case rdma.Disconnected:
			a.disconnected(c, ev)
		case rdma.Completed:
			a.completed(c, m.provider, ev)
		case rdma.Arrived:
			a.arrived(c, ev)
		case rdma.Receiving:
			a.moved(c, ev.Session.Peer, actors.DataMoved{})
		case rdma.Sending:
			a.moved(c, ev.Session.Peer, actors.DataMoved{Landed: true})
		case rdma.Revoked:
			a.revoked(c, m.provider, ev)
		case rdma.Quiesced:
			a.quiesced(c, m.provider, ev)
		case rdma.Fenced:
			a.fenced(c, ev)
		case rdma.NotWidened:
			a.env.Log.Warn("a link has fewer connections than its ranks need; if a firewall or the limit of open files allows no more, set --tcp-connections 4 on all nodes",
				zap.String("peer", ev.Session.Peer), zap.Error(ev.Err))
		case rdma.TooWide:
			a.narrow(c, ev.Session)
		case rdma.Stale:
			a.refused(ev)
		default:
			panic(fmt.Sprintf("transport: unknown event %T of provider %s", ev, m.provider.Name()))
		}
	}
}

// moved reports to a peer actor that data moves, at most once per movedEvery for each kind of report.
func (a *Actor) moved(c actor.Context, peer string, m actors.DataMoved) {
	s := a.sessions[peer]
	if s == nil {
		return
	}
	sent := &s.arrived
	if m.Landed {
		sent = &s.landed
	}
	last := &sent.shortAt
	if m.Long {
		last = &sent.longAt
	}
	if now := a.env.Clock.Now(); now.Sub(*last) >= movedEvery {
		*last = now
		c.Send(s.reply, &actors.DataMoved{Node: s.node, Landed: m.Landed, Long: m.Long})
	}
}

func (a *Actor) onPumpEnded(m *pumpEnded) {
	if !errors.Is(m.err, rdma.ErrClosed) && !errors.Is(m.err, context.Canceled) {
		panic(fmt.Sprintf("transport: provider %s stopped delivering events: %v", m.provider.Name(), m.err))
	}
}

func (a *Actor) inFlight() actors.InFlight {
	n := actors.InFlight{Sessions: len(a.sessions), Engines: len(a.memory) + len(a.endings), Grants: len(a.grants), Rooms: len(a.tags)}
	n.Parts = a.rings.machine.Open()
	for _, p := range a.providers {
		n.Writes += len(p.writes)
	}
	for _, s := range a.sessions {
		n.Queued += s.queue.Len()
	}
	return n
}

// refused counts data that a provider refused. It logs each reason once, so that a peer cannot fill the
// log.
func (a *Actor) refused(ev rdma.Stale) {
	a.env.Recorder.Count(observe.RefusedData)
	a.stale[ev.Reason]++
	if a.stale[ev.Reason] == 1 {
		a.env.Log.Warn("refused data from a peer; this reason is logged only once",
			zap.String("peer", ev.Peer), zap.String("reason", ev.Reason))
	}
}

// onStopping closes the providers. After that no byte of any region moves.
func (a *Actor) onStopping() {
	a.timer.Stop()
	a.rings.timer.Stop()
	for _, p := range a.providers {
		if err := p.Close(); err != nil {
			a.env.Log.Error("closing a provider failed", zap.String("provider", p.Name()), zap.Error(err))
		}
	}
	a.stopPumps()
	a.pumps.Wait()
}

func (a *Actor) provider(name string) *provider {
	for _, p := range a.providers {
		if p.Name() == name {
			return p
		}
	}
	return nil
}
