package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/node/remoting"
)

// Remoting delivers messages only to actors under the path kvferry/peers, so the probe's actors use it
// too. Their names cannot collide with those of real peer actors, because a peer actor's name ends in
// an incarnation number.
const (
	echoName  = "kvferry/peers/bench-echo"
	askerName = "kvferry/peers/bench-asker"
)

// Probe instruments a node for benchmarks. It measures bare round trips over the node's
// remoting. The rate of these round trips is an upper limit for the rate of rooms. A Probe can
// also count the messages of the node's actors.
type Probe struct {
	system  *actor.ActorSystem
	remote  *remoting.Remote
	asker   *actor.PID
	counter messageCounter
}

// NewProbe starts an actor system on loopback and changes c so that the node runs in it.
// Counting adds a cost to every message, so it is only available if count is set.
func NewProbe(c *node.Config, count bool) (*Probe, error) {
	system := remoting.NewSystem(c.Log)
	remote, err := remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0"}, c.Log)
	if err != nil {
		return nil, err
	}
	p := &Probe{system: system, remote: remote, counter: messageCounter{counts: map[string]uint64{}}}
	echo := actor.PropsFromFunc(func(c actor.Context) {
		if m, ok := c.Message().(*messages.Envelope); ok {
			c.Respond(m)
		}
	})
	if _, err = system.Root.SpawnNamed(echo, echoName); err == nil {
		p.asker, err = system.Root.SpawnNamed(actor.PropsFromProducer(func() actor.Actor { return new(asker) }), askerName)
	}
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	c.Embed.System, c.Embed.PeerDown = system, remote.PeerDown
	c.ContactNetworks = []string{"127.0.0.1"} // in place of a key, so that the node shares the remoting that is measured
	if count {
		c.Embed.Base = []actor.PropsOption{actor.WithReceiverMiddleware(p.counter.middleware)}
	}
	return p, nil
}

// Close stops the remoting. Close the node first.
func (p *Probe) Close() error { return p.remote.Close() }

// echo sends requests to the probe at peer for l.Duration, and waits for all answers.
func (p *Probe) echo(ctx context.Context, peer string, l Load) (Measurement, error) {
	done, began := make(chan []sample, 1), time.Now()
	p.system.Root.Send(p.asker, &asker{
		target: actor.NewPID(peer, echoName), stop: began.Add(l.Duration), done: done, sent: make([]time.Time, l.InFlight), open: l.InFlight,
	})
	select {
	case samples := <-done:
		return summarize(samples, began, l.Duration), nil
	case <-ctx.Done():
		return Measurement{}, fmt.Errorf("requests to %s: %w", peer, context.Cause(ctx))
	}
}

// asker is the actor that keeps echo requests in flight. There is only one, because all real
// traffic between two nodes also passes through one actor on each side.
type asker struct {
	target  *actor.PID
	stop    time.Time
	done    chan<- []sample
	sent    []time.Time // indexed by request number
	open    int
	samples []sample
}

func (a *asker) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *asker: // the initial state of a new measurement
		*a = *m
		for i := range a.sent {
			a.ask(c, uint64(i), time.Now())
		}
	case *messages.Envelope:
		a.onAnswer(c, m)
	}
}

// ask sends a ping like those that nodes exchange on an open link.
func (a *asker) ask(c actor.Context, number uint64, now time.Time) {
	a.sent[number] = now
	c.Request(a.target, &messages.Envelope{
		Number: number, Body: &messages.Envelope_Ping{Ping: &messages.Ping{Sequence: number}},
	})
}

func (a *asker) onAnswer(c actor.Context, m *messages.Envelope) {
	if m.Number >= uint64(len(a.sent)) {
		return // a late answer from an abandoned measurement
	}
	now := time.Now()
	a.samples = append(a.samples, sample{now, now.Sub(a.sent[m.Number])})
	if now.Before(a.stop) {
		a.ask(c, m.Number, now)
		return
	}
	a.open--
	if a.open == 0 {
		a.done <- a.samples
	}
}
