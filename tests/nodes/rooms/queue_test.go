package rooms

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// workCounter counts the steps of all actors, and the messages between nodes among them.
type workCounter struct{ steps, messages atomic.Int64 }

func (n *workCounter) middleware(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
		n.steps.Add(1)
		if _, ok := e.Message.(*messages.Envelope); ok {
			n.messages.Add(1)
		}
		next(c, e)
	}
}

// perRequest returns the mean counts of requests that are a second apart, so that the work of timers counts too.
func (n *workCounter) perRequest(g *gpus) (steps, messages int64) {
	const requests = 12
	time.Sleep(time.Second)
	n.steps.Store(0)
	n.messages.Store(0)
	for range requests {
		if g.Cluster.Mode == harness.Ring { // a ring reports the parts that wait for a slow GPU
			g.Decode.Stop(true)
			time.AfterFunc(1500*time.Millisecond, func() { g.Decode.Stop(false) })
		}
		g.Complete(g.Carry(g.ask(), true))
		time.Sleep(time.Second)
	}
	return n.steps.Load() / requests, n.messages.Load() / requests
}

// enqueue opens a room on both sides. The returned function computes it, and requires that it completes.
func (g *gpus) enqueue() (serve func()) {
	const wait = 5 * time.Minute
	room := g.ask().Room
	ctx := g.Cluster.Ctx(wait)
	send, err := g.Prefill[0].Open(ctx, node.SendRequest{Room: room, Tokens: 1, Wait: wait})
	if err != nil {
		g.t.Fatal(err)
	}
	receive, err := g.Decode.Receive(ctx, node.ReceiveRequest{Room: room, Prefill: "p", Length: 1, Wait: wait})
	if err != nil {
		g.t.Fatal(err)
	}
	return func() {
		send.Chunk(1)
		for _, side := range []harness.Receive{send, receive} {
			result, err := side.Wait(ctx)
			if err != nil || !result.Complete {
				g.t.Errorf("queued room %d: got %+v and error %v, want it complete", room, result, err)
			}
			side.Free()
		}
	}
}

func TestARequestsStepsAndMessagesDoNotGrowWithTheQueue(t *testing.T) {
	const queued = 30
	const slack = queued / 3 // how events fall into batches depends on the scheduler
	for _, c := range []struct {
		mode          harness.Mode
		allowed, path string
	}{
		{harness.Pooled, "ring", "mapped"},
		{harness.Named, "ring", "mapped"},
		{harness.Ring, "ring", "ring"},
		{harness.Direct, "direct", "direct"},
		{harness.Ring, "peer", "peer"},
	} {
		t.Run(string(c.mode)+" by "+c.path, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				var counter workCounter
				l := newLinked(w, c.allowed)
				setPaths := w.Config
				w.Config = func(host string, c *node.Config) {
					setPaths(host, c)
					c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(counter.middleware))
				}
				l.attach(w, c.mode).warm()
				l.shows("ready", c.path, "")
				stepsAlone, messagesAlone := counter.perRequest(l.gpus)
				var queue []func()
				for range queued {
					queue = append(queue, l.enqueue())
				}
				steps, messages := counter.perRequest(l.gpus)
				if messagesAlone == 0 || steps > stepsAlone+slack || messages > messagesAlone+slack {
					t.Errorf("beside %d queued requests: got %d steps and %d messages, want about %d and %d", queued, steps, messages, stepsAlone, messagesAlone)
				}
				for _, serve := range queue {
					serve()
				}
			})
		})
	}
}
