// Package preflight checks that a cluster can serve requests: that its nodes answer, that its instances fit,
// and that a pattern arrives intact between its nodes. The pattern uses the same sessions as rooms do. Its
// source and target are scratch memory, so engines are not involved.
package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/asynkron/protoactor-go/actor"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"kvferry/actors"
	"kvferry/actors/observe/status"
	"kvferry/messages"
)

// Config describes the local node.
type Config struct {
	Env       *actors.Env
	Self      messages.Node
	Transport *actor.PID
	Peer      func(messages.Node) *actor.PID // returns the peer actor for a node
	Stopped   <-chan struct{}                // closed when the providers have stopped
	// Ask passes a request to Checker.Answer on a node, which may be the local one.
	Ask func(context.Context, messages.Node, Request) (Moved, error)
}

// Checker runs preflights, and takes part in those of other nodes.
type Checker struct {
	Config
	// These limit the scratch regions in use. They are separate because a receiver holds its region while it
	// waits for a sender, so one common limit could deadlock.
	sending, receiving *semaphore.Weighted
	running            sync.Mutex
}

// New returns the Checker of a node.
func New(c Config) *Checker {
	return &Checker{Config: c, sending: semaphore.NewWeighted(scratchesMost), receiving: semaphore.NewWeighted(scratchesMost)}
}

// Run carries out the data checks of a plan, and reports every check. Calls of report do not overlap. Run
// stops early if report fails or the caller's context ends, and returns that error.
func (c *Checker) Run(caller context.Context, plan []status.Check, nodes map[string]messages.Node, bytes uint64, report func(status.Check) error) error {
	if !c.running.TryLock() {
		return errors.New("this node is already running a preflight; try again when it has ended")
	}
	defer c.running.Unlock()
	checks, ctx := errgroup.WithContext(caller)
	checks.SetLimit(checksMost)
	limit, cancel := context.WithTimeoutCause(ctx, runMost, fmt.Errorf("not checked: the preflight reached its limit of %v", runMost))
	defer cancel()
	var reporting sync.Mutex
	for _, check := range plan {
		if ctx.Err() != nil {
			break
		}
		if check.Kind != "data" { // these come first, so no data check runs yet
			if err := report(check); err != nil {
				return err
			}
			continue
		}
		checks.Go(func() error {
			moved, err := c.move(limit, nodes[check.From], nodes[check.To], bytes)
			check.OK = err == nil
			if check.OK {
				check.Provider, check.Bytes, check.Seconds = moved.Provider, moved.Bytes, moved.Seconds
			} else {
				check.Why = err.Error()
			}
			reporting.Lock()
			defer reporting.Unlock()
			return report(check)
		})
	}
	return cmp.Or(checks.Wait(), context.Cause(caller))
}

func (c *Checker) move(ctx context.Context, from, to messages.Node, bytes uint64) (Moved, error) {
	if ctx.Err() != nil {
		return Moved{}, context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, checkWait)
	defer cancel()
	return c.Ask(ctx, to, Request{Peer: from, Bytes: bytes})
}
