// Package demo runs a cluster on one machine, sends a workload through it and checks every byte.
// [NewPlan] scales the demo to the machine, and [Plan.Run] runs it.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"kvferry/cmd/lab/agent"
)

const (
	roomWait   = 2 * time.Minute  // for a room to get pages, and for its other side
	deathWait  = 4 * time.Second  // for the surviving nodes to end a dead node's rooms
	finishWait = 30 * time.Second // for the final memory check and the exit of the nodes
	killWait   = 2 * time.Second  // for a node to exit before it is killed

	// instanceRooms bounds the rooms in flight per decode DP rank. It lets one room be
	// transferred while others are filled and checked.
	instanceRooms = 4
)

// runner is a running demo. Only the goroutine that calls run touches it.
type runner struct {
	*Plan
	now       func() time.Time
	deathWait time.Duration

	cluster agent.Cluster
	nodes   []*member
	events  chan event
	next    int // index of the next request; its room number is next+1
	open    map[uint64]*room
	targets []target
	used    []uint64 // prefill tokens in flight, by DP rank

	flipRoom uint64 // the room that gets a corrupted byte; 0 for none
	rng      *rand.Rand
	result   *Result
	started  time.Time // start of the first room
	last     time.Time // end of the last room
}

// member is a node with the demo's state for it.
type member struct {
	agent.Member
	instance int  // index of the decode instance
	stopped  bool // the node has answered Stop
	ended    bool // the process has exited
	rooms    int
	bytes    uint64
}

// event is an event of a node, or its exit.
type event struct {
	agent.Event
	node   *member
	exited bool
}

// Run starts the nodes, sends all requests through them and stops them. Once the cluster has
// started, Run returns a result even if it also returns an error.
func (s *Plan) Run(ctx context.Context, launch agent.Launcher) (*Result, error) {
	return newRunner(s).run(ctx, launch)
}

func newRunner(s *Plan) *runner {
	p := &runner{
		Plan: s, now: time.Now, deathWait: deathWait, events: make(chan event),
		open: make(map[uint64]*room), used: make([]uint64, s.prefill.DP),
		rng:    rand.New(rand.NewPCG(s.Seed, 0x666c6970)),
		result: &Result{Failures: []roomFailure{}},
	}
	add := func(name string, instance int, e agent.EngineSpec) {
		e.OwnPages, e.Ring = s.OwnPages, s.Ring
		n := &member{Member: agent.Member{Name: name, Engine: e}, instance: instance}
		p.nodes, p.cluster = append(p.nodes, n), append(p.cluster, &n.Member)
	}
	for i, e := range s.fit.Prefill().Engines {
		add(fmt.Sprintf("prefill-%d", i), 0, agent.EngineSpec{Role: agent.Prefill, Instance: "prefill", Rank: e.Rank, Deployment: s.prefill, Pages: s.prefillPages})
	}
	for n := range s.DecodeInstances {
		instance, engines := fmt.Sprintf("decode-%d", n), s.fit.Decode().Engines
		for i, e := range engines {
			name := instance
			if len(engines) > 1 {
				name += fmt.Sprintf("-%d", i)
			}
			add(name, n, agent.EngineSpec{Role: agent.Decode, Instance: instance, Rank: e.Rank, Deployment: s.decode, Pages: s.decodePages})
		}
		for dp := range s.decode.DP {
			p.targets = append(p.targets, target{instance: n, dp: dp})
		}
	}
	var sending []uint64 // rooms that transfer at least one token
	for i, r := range s.rooms {
		if r.Prefix < r.Tokens {
			sending = append(sending, uint64(i+1))
		}
	}
	if s.FlipByte && len(sending) > 0 {
		p.flipRoom = sending[p.rng.IntN(len(sending))]
	}
	return p
}

func (p *runner) run(ctx context.Context, launch agent.Launcher) (*Result, error) {
	defer p.cluster.Close(killWait)
	for _, line := range p.introduction() {
		fmt.Fprintln(p.Notes, line)
	}
	began := p.now()
	if err := p.cluster.Start(ctx, launch); err != nil {
		return nil, fmt.Errorf("start %w", err)
	}
	done := make(chan struct{})
	defer close(done)
	fmt.Fprintf(p.Notes, "cluster: %d nodes in %.1f s:", len(p.nodes), p.now().Sub(began).Seconds())
	for _, n := range p.nodes {
		fmt.Fprintf(p.Notes, " %s (pid %d)", n.Name, n.PID)
		go n.forward(p.events, done)
	}
	fmt.Fprintln(p.Notes)
	err := errors.Join(p.runRooms(ctx), p.stop())
	p.summarize()
	return p.result, err
}

// forward passes on the node's events and then its exit, until done is closed.
func (n *member) forward(events chan<- event, done <-chan struct{}) {
	for alive := true; alive; {
		var e agent.Event
		e, alive = <-n.Replies
		select {
		case events <- event{e, n, !alive}:
		case <-done:
			return
		}
	}
}

func (p *runner) onEvent(e event) {
	switch n := e.node; {
	case e.exited:
		p.onExit(n)
	case e.Op == agent.Open && p.open[e.Room] != nil: // otherwise the room was given up
		p.onRoom(p.open[e.Room], n, &e.Event)
	case e.Op == agent.Stop:
		n.stopped = true
		if e.Wrong.Bytes > 0 {
			p.result.WrongBytes += e.Wrong.Bytes
			p.result.fail(0, fmt.Sprintf("%s: %d bytes were written outside of all rooms, the first: %s", n.Name, e.Wrong.Bytes, e.Wrong.First))
		}
	}
}

// stop makes the nodes check their memory and exit. It returns an error if a node had already
// exited or does not stop cleanly.
func (p *runner) stop() (err error) {
	for _, n := range p.nodes {
		if n.ended {
			err = cmp.Or(err, n.Death())
		}
		n.Send(agent.Command{Op: agent.Stop})
	}
	timeout := time.After(finishWait)
	for _, n := range p.nodes {
		for !n.ended {
			select {
			case e := <-p.events:
				p.onEvent(e)
			case <-timeout:
				return fmt.Errorf("%s did not stop within %v", n.Name, finishWait)
			}
		}
		if n.Close(killWait) != nil || !n.stopped {
			err = cmp.Or(err, n.Death())
		}
	}
	return err
}
