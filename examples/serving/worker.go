package main

import (
	"context"
	"log"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/node"
)

const (
	// poolPages is twice what all active requests need, because a failed attempt keeps its pages for a while.
	poolPages = 2 * activeMost * promptMost / pageTokens

	// peerWait limits the wait for the other worker, which may have crashed before it got its job. It must outlast the
	// pairing of a new worker, which can take many seconds on a busy machine.
	peerWait = 30 * time.Second
)

// ticket identifies one attempt at a request. KVFerry matches the two sides of a transfer by it.
type ticket struct {
	room    uint64
	attempt uint32
}

// Messages from the router to a worker. The context of a job ends when its attempt is over.
type (
	prefillJob struct {
		ticket
		ctx    context.Context
		prompt string
	}
	decodeJob struct {
		ticket
		ctx     context.Context
		prefill string // the instance that has the cache
		tokens  uint64
	}
	crash struct{}
)

// Messages from a worker to the router.
type (
	ready     struct{ name string }
	prefilled struct {
		ticket
		tokens uint64
	}
	generated struct {
		ticket
		word string
	}
	finished struct {
		ticket
		bytes uint64
		err   error
	}
)

// worker is an actor that owns a node with one engine. The node lives as long as the actor.
type worker struct {
	name, role, seed string

	root    *actor.RootContext
	router  *actor.PID
	stopped atomic.Bool

	node    *node.Node
	prefill *node.Prefill
	decode  *node.Decode
}

// Receive runs each job in a goroutine, because Transfer blocks and an actor must stay responsive.
func (w *worker) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		w.root, w.router = c.ActorSystem().Root, c.Parent()
		if err := w.start(context.Background()); err != nil {
			panic(err) // the router replaces this worker
		}
		w.report(ready{w.name})
	case prefillJob:
		go w.runPrefill(m)
	case decodeJob:
		go w.runDecode(m)
	case crash:
		panic(w.name + " crashes on request")
	case *actor.Stopping:
		w.stopped.Store(true)
		if w.node != nil {
			// With a context that has ended, Close cuts off the open rooms instead of waiting for them.
			now, cancel := context.WithCancel(context.Background())
			cancel()
			_ = w.node.Close(now)
		}
	}
}

// report sends a message to the router, from any goroutine. A stopped worker sends nothing, like a dead machine.
func (w *worker) report(message any) {
	if !w.stopped.Load() {
		w.root.Send(w.router, message)
	}
}

func nodeConfig(name string, join ...string) node.Config {
	return node.Config{Name: name, Bind: "127.0.0.1:0", Join: join, Providers: []string{"tcp"}}
}

// start joins the cluster and attaches the engine. Prefill and decode engines then pair by themselves.
func (w *worker) start(ctx context.Context) error {
	model, err := node.ParseDeployment([]byte(deployment))
	if err != nil {
		return err
	}
	if w.node, err = node.Start(ctx, nodeConfig(w.name, w.seed)); err != nil {
		return err
	}
	engine := node.EngineConfig{Instance: w.name, Deployment: model, Pages: poolPages}
	if w.role == "prefill" {
		w.prefill, err = w.node.AttachPrefill(ctx, engine)
	} else {
		w.decode, err = w.node.AttachDecode(ctx, engine)
	}
	return err
}

// runPrefill computes the cache of a prompt. Each full page travels while the next is computed.
func (w *worker) runPrefill(job prefillJob) {
	q := node.SendRequest{Room: job.room, Attempt: job.attempt, Tokens: uint64(len(job.prompt)), Wait: peerWait}
	_, err := w.prefill.Transfer(job.ctx, q, func(ctx context.Context, cache *node.Source) error {
		for i := range q.Tokens {
			if err := cache.WriteToken(i, keysAndValues(job.prompt[i])); err != nil {
				return err
			}
			if (i+1)%pageTokens == 0 {
				cache.Chunk(i + 1)
			}
			w.report(prefilled{job.ticket, i + 1})
			if err := compute(ctx, tokenTime); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil { // the router needs no message: the Transfer of decode fails too
		log.Printf("%s: request %d: %v", w.name, job.room, err)
	}
}

// runDecode waits for the cache and generates the answer. The callback runs only if every byte has
// arrived, and the pages are freed when it returns.
func (w *worker) runDecode(job decodeJob) {
	q := node.ReceiveRequest{Room: job.room, Attempt: job.attempt, Prefill: job.prefill, Length: job.tokens, Wait: peerWait}
	result, err := w.decode.Transfer(job.ctx, q, func(ctx context.Context, cache *node.Cache) error {
		tokens, kv := make([]byte, job.tokens), make([]byte, tokenBytes)
		for i := range job.tokens {
			if err := cache.ReadToken(i, kv); err != nil {
				return err
			}
			tokens[i] = attend(kv)
		}
		for _, word := range generate(tokens) {
			w.report(generated{job.ticket, word})
			if err := compute(ctx, wordTime); err != nil {
				return err
			}
		}
		return nil
	})
	w.report(finished{job.ticket, result.Bytes, err})
}
