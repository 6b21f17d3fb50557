package main

import (
	"context"
	"errors"
	"log"
	"sync"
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

// worker is an actor that owns a node, with one engine for each rank. The node lives as long as the actor.
type worker struct {
	name, role string
	config     node.Config
	layout     *node.Layout

	root   *actor.RootContext
	router *actor.PID
	alive  context.Context // ends when the worker stops
	stop   context.CancelCauseFunc
	jobs   sync.WaitGroup

	node  *node.Node
	ranks []*actor.PID
}

// Receive passes each job to all ranks, which therefore get the jobs in the same order. The rest of a job
// runs in a goroutine, so that the worker stays responsive.
func (w *worker) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		w.root, w.router = c.ActorSystem().Root, c.Parent()
		w.alive, w.stop = context.WithCancelCause(context.Background())
		err := w.start(c)
		if err != nil {
			panic(err) // the router replaces this worker
		}
		w.report(ready{w.name})
	case prefillJob:
		q := node.SendRequest{Room: m.room, Attempt: m.attempt, Tokens: uint64(len(m.prompt)), Wait: peerWait}
		ctx, cancel := w.whileAlive(m.ctx)
		rooms := openOnRanks[*node.Send](ctx, c, w.ranks, q)
		w.jobs.Go(func() {
			defer cancel()
			err := rooms.use(func(ranks []*node.Send) error { return w.prefill(ctx, m, ranks) })
			if err != nil { // the router needs no message: the rooms of decode fail too
				log.Printf("%s: request %d: %v", w.name, m.room, err)
			}
		})
	case decodeJob:
		q := node.ReceiveRequest{Room: m.room, Attempt: m.attempt, Prefill: m.prefill, Length: m.tokens, Wait: peerWait}
		ctx, cancel := w.whileAlive(m.ctx)
		rooms := openOnRanks[*node.Receive](ctx, c, w.ranks, q)
		w.jobs.Go(func() {
			defer cancel()
			end := finished{ticket: m.ticket}
			end.err = rooms.use(func(ranks []*node.Receive) (err error) {
				end.bytes, err = w.decode(ctx, m, ranks)
				return err
			})
			w.report(end)
		})
	case crash:
		panic(w.name + " crashes on request")
	case *actor.Stopping:
		w.stop(errors.New(w.name + " has stopped"))
		w.jobs.Wait() // the jobs use the node's memory
		if w.node != nil {
			_ = w.node.Close(w.alive) // with a context that has ended, Close waits for no peer
		}
	}
}

// whileAlive returns a context that ends with ctx, or when the worker stops.
func (w *worker) whileAlive(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	release := context.AfterFunc(w.alive, func() { cancel(context.Cause(w.alive)) })
	return ctx, func() {
		release()
		cancel(nil)
	}
}

// report sends a message to the router, from any goroutine. A stopped worker sends nothing, like a dead machine.
func (w *worker) report(message any) {
	if w.alive.Err() == nil {
		w.root.Send(w.router, message)
	}
}

func nodeConfig(name string, join ...string) node.Config {
	return node.Config{Name: name, Bind: "127.0.0.1:0", Join: join, Providers: []string{"tcp"}}
}

// start joins the cluster and starts the ranks. Prefill and decode engines then pair by themselves.
func (w *worker) start(c actor.Context) (err error) {
	w.node, err = node.Start(w.alive, w.config)
	if err != nil {
		return err
	}
	for _, engine := range w.layout.Engines {
		rank, err := w.attach(node.EngineConfig{Instance: w.name, Layout: w.layout, Rank: engine.Rank})
		if err != nil {
			return err
		}
		w.ranks = append(w.ranks, c.Spawn(actor.PropsFromFunc(rank.Receive)))
	}
	return nil
}

// attach attaches the engine of one rank, and returns the rank's actor.
func (w *worker) attach(config node.EngineConfig) (actor.Actor, error) {
	if w.role == "prefill" {
		engine, err := w.node.AttachPrefill(w.alive, config)
		return prefillRank{engine}, err
	}
	engine, err := w.node.AttachDecode(w.alive, config)
	return decodeRank{engine}, err
}

// prefill computes the cache of a prompt. Each full page travels while the next is computed.
func (w *worker) prefill(ctx context.Context, job prefillJob, ranks []*node.Send) error {
	tokens := uint64(len(job.prompt))
	for done := uint64(1); done <= tokens; done++ {
		writeToken(ranks, done-1, job.prompt[done-1])
		w.report(prefilled{job.ticket, done})
		err := compute(ctx, tokenTime)
		if err != nil {
			return err
		}
		if done%pageTokens == 0 || done == tokens {
			for _, rank := range ranks {
				rank.Chunk(done)
			}
		}
	}
	_, err := complete(ctx, ranks)
	return err
}

// decode waits until every byte of the cache has arrived, and generates the answer. It returns the number of bytes.
func (w *worker) decode(ctx context.Context, job decodeJob, ranks []*node.Receive) (uint64, error) {
	bytes, err := complete(ctx, ranks)
	if err != nil {
		return bytes, err
	}
	tokens := make([]byte, job.tokens)
	for i := range job.tokens {
		tokens[i], err = readToken(ranks, i)
		if err != nil {
			return bytes, err
		}
	}
	for _, word := range generate(tokens) {
		w.report(generated{job.ticket, word})
		err = compute(ctx, wordTime)
		if err != nil {
			return bytes, err
		}
	}
	return bytes, nil
}
