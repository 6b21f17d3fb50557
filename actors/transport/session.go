package transport

import (
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/actors/observe"
	"kvferry/engine/ring"
	"kvferry/internal/turns"
	"kvferry/messages"
	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

// session is the newest generation with a node.
type session struct {
	node       messages.Node
	provider   *provider
	id         rdma.SessionID
	up         bool
	connected  bool                          // it has been up
	last       bool                          // the node is gone
	reply      *actor.PID                    // the peer actor
	queue      turns.Queue[rdma.Tag, *write] // writes that wait for space in the window
	generation rdma.Generation

	ranks   ranks
	widener rdma.Widener // nil unless ranks are being counted

	arrived, landed struct{ shortAt, longAt time.Time } // when DataMoved was last sent
}

func (a *Actor) onConnectSession(c actor.Context, m *actors.ConnectSession) {
	fail := func(err error) {
		c.Send(m.Reply, &actors.SessionDown{Node: m.Node, Generation: m.Generation, Err: err})
	}
	p := a.provider(m.Provider)
	if p == nil {
		fail(fmt.Errorf("connect to %s: provider is %q, want one of this node's", m.Node, m.Provider))
		return
	}
	s := &session{
		node: m.Node, provider: p, reply: m.Reply, generation: m.Generation,
		id: rdma.SessionID{Peer: m.Node.String(), Generation: m.Generation},
	}
	if old := a.sessions[s.id.Peer]; old != nil {
		fail(fmt.Errorf("connect to %s: %w: generation %s", m.Node, rdma.ErrFenceFirst, old.generation))
		return
	}
	a.sessions[s.id.Peer] = s
	a.stepRings(c, ring.Connect{Node: s.node, Generation: s.generation, Provider: p.Name()})
	err := p.Connect(rdma.Connection{Session: s.id, Self: a.self.String(), Dial: m.Dial, Endpoint: m.Endpoint})
	if err != nil {
		fail(fmt.Errorf("connect to %s: %w", m.Node, err))
	}
}

func (a *Actor) connected(c actor.Context, ev rdma.Connected) {
	if s := a.sessionOf(ev.Session); s != nil {
		s.up, s.connected = true, true
		a.beginCounting(s)
		c.Send(s.reply, &actors.SessionUp{Node: s.node, Generation: s.generation})
	}
}

func (a *Actor) disconnected(c actor.Context, ev rdma.Disconnected) {
	if s := a.sessionOf(ev.Session); s != nil {
		s.up = false
		a.stepRings(c, ring.Down{Node: s.node, Interrupted: errors.Is(ev.Err, rdma.ErrSilent)})
		a.dropQueue(c, s, ev.Err)
		c.Send(s.reply, &actors.SessionDown{Node: s.node, Generation: s.generation, Err: ev.Err})
	}
}

func (a *Actor) onFenceSession(c actor.Context, m *actors.FenceSession) {
	id := rdma.SessionID{Peer: m.Node.String(), Generation: m.Generation}
	s := a.sessionOf(id)
	if s == nil { // the session never existed here, or is already fenced
		c.Send(m.Reply, &actors.SessionFenced{Node: m.Node, Generation: m.Generation, Open: a.openGrants(m.Node)})
		return
	}
	s.up, s.reply = false, m.Reply
	a.stepRings(c, ring.Down{Node: s.node, Interrupted: true})
	a.dropQueue(c, s, errFenced)
	if s.connected && !m.Leaving { // this counter can raise an alert, so it omits planned fences and sessions that never came up
		a.env.Recorder.Count(observe.Fences)
	}
	s.provider.Fence(id)
}

func (a *Actor) fenced(c actor.Context, ev rdma.Fenced) {
	s := a.sessionOf(ev.Session)
	if s == nil {
		return
	}
	a.stepRings(c, ring.Fenced{Node: s.node})
	open := a.fencedGrants(c, s.provider, s.node, ev.Open)
	delete(a.sessions, s.id.Peer)
	if s.last {
		a.forget(s.node)
	}
	c.Send(s.reply, &actors.SessionFenced{Node: s.node, Generation: s.generation, Open: open})
}

// forget frees what the providers keep for a node that is gone, once its last session is fenced.
func (a *Actor) forget(node messages.Node) {
	if s := a.sessions[node.String()]; s != nil {
		s.last = true
		return
	}
	for _, p := range a.providers {
		if f, ok := p.Provider.(reads.Forgetter); ok {
			f.Forget(node.String())
		}
	}
}

// sessionOf returns the session with an ID, or nil if that generation is over.
func (a *Actor) sessionOf(id rdma.SessionID) *session {
	if s := a.sessions[id.Peer]; s != nil && s.id == id {
		return s
	}
	return nil
}
