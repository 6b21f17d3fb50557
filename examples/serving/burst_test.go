package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/node/nodetest"
)

// workerPair is a worker of each role on a simulated network. The test takes the router's place.
type workerPair struct {
	root            *actor.RootContext
	prefill, decode *actor.PID
	finished        chan finished
}

func startPair(t *testing.T, cluster *nodetest.Cluster, layouts layouts) *workerPair {
	prefill := &worker{name: "prefill", role: "prefill", config: cluster.Config(), layout: layouts["prefill"]}
	decode := &worker{name: "decode", role: "decode", config: cluster.Config(), layout: layouts["decode"]}
	p := &workerPair{root: prefill.config.Embed.System.Root, finished: make(chan finished, burstPages)}
	up := make(chan struct{})
	parent := p.root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch m := c.Message().(type) {
		case *actor.Started:
			p.prefill = c.Spawn(actor.PropsFromFunc(prefill.Receive))
		case ready:
			if m.name == "prefill" {
				p.decode = c.Spawn(actor.PropsFromFunc(decode.Receive))
			} else {
				close(up)
			}
		case finished:
			p.finished <- m
		}
	}))
	t.Cleanup(func() { _ = p.root.StopFuture(parent).Wait() })
	<-up
	return p
}

// jittery delays each call that reads its values, as Open and Receive do before they queue a room. Concurrent
// calls then overtake each other, which an idle machine seldom lets them do.
type jittery struct{ context.Context }

func (j jittery) Value(key any) any {
	time.Sleep(rand.N(time.Millisecond))
	return j.Context.Value(key)
}

const (
	smallPool  = 16 // pages
	burstPages = 2 * smallPool
	bursts     = 5
)

// A request finishes without an error only if all rows of all decode ranks agree on each of its tokens.
func TestBurstsOfTwiceThePoolFailNoRequest(t *testing.T) {
	for _, s := range []shape{mha4To2, mla2To4} {
		t.Run(fmt.Sprintf("%s-%d-to-%d", s.model, s.prefillTP, s.decodeTP), func(t *testing.T) {
			layouts, err := s.layouts(smallPool)
			if err != nil {
				t.Fatal(err)
			}
			nodetest.Run(t, func(t *testing.T, cluster *nodetest.Cluster) {
				p := startPair(t, cluster, layouts)
				ctx := jittery{context.Background()} // deriving from a context that can end would delay the worker too
				random, room := rand.New(rand.NewPCG(1, 2)), uint64(0)
				for range bursts {
					before := room
					for pages := 0; pages < burstPages; {
						size := 1 + random.IntN(4)
						pages, room = pages+size, room+1
						id, text := ticket{room: room}, strings.Repeat(string(rune('a'+room%26)), size*pageTokens)
						p.root.Send(p.prefill, prefillJob{id, ctx, text})
						p.root.Send(p.decode, decodeJob{id, ctx, "prefill", uint64(len(text))})
					}
					for range room - before {
						end := <-p.finished
						if end.err != nil {
							t.Fatalf("request %d: %v", end.room, end.err)
						}
					}
				}
			})
		})
	}
}
