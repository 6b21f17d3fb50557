// Package roombench measures the rate and latency of rooms between two child nodes. It
// implements "kvferry bench rooms", "engine" and "monitoring".
package roombench

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/bench"
	"kvferry/internal/report"
	"kvferry/kv"
)

const (
	// roundWait is how long a round may overrun. It is generous even for a busy machine.
	roundWait = time.Minute

	// killWait is how long a node may take to exit before it is killed.
	killWait = 10 * time.Second

	// A short round lasts Config.Duration / shortRound. That is long enough to grow the pools, open the
	// connections and run a few thousand rooms. Short rounds are used to warm up and to count messages.
	shortRound = 4

	// batchesWait lets the nodes log and count the last rooms of a round, so that the round includes that work.
	batchesWait = 250 * time.Millisecond

	// scrapeEvery is a common interval for Prometheus. pageEvery is how often a node's web page refreshes.
	scrapeEvery = 15 * time.Second
	pageEvery   = time.Second

	// After tracedAmong rooms, a node with the default trace ratio has almost certainly traced at least one.
	tracedAmong = 20_000
)

// pageRequests lists the API requests that the web page makes per refresh, in a cluster of two engines.
var pageRequests = []string{"cluster", "pages?limit=5", "rooms?state=live&limit=200", "rooms?state=ended&limit=42", "rooms?state=failed&limit=42"}

// Bench measures rooms of one size. Use it for a single call of Rooms, Engine or Monitoring.
type Bench struct {
	RoomBytes uint64

	config     Config
	flags      []string // of both nodes
	verify     string   // their setting; "" means off, so that a figure has no sums unless it says so
	deployment *kv.Deployment
	pages      uint32 // per pool
	rooms      int    // limit of open rooms per engine
	large      bool   // Config.Bytes is set
	tokens     uint64 // per room
	block      uint64 // bytes of one page in one tensor

	prefill, decode *agent.Member
	next            uint64 // the first unused room number
}

// withNodes calls measure while both nodes are running. If sockets is not empty, each node
// listens on an engine socket in that directory, named after its role.
func (b *Bench) withNodes(ctx context.Context, sockets string, measure func() error) error {
	member := func(role string) *agent.Member {
		flags := append([]string{"--providers", b.config.Provider, "--verify", cmp.Or(b.verify, "off")}, b.flags...)
		if sockets != "" {
			flags = append(flags, "--engine-socket", filepath.Join(sockets, role))
		}
		return &agent.Member{Name: role, Flags: flags, Engine: agent.EngineSpec{
			Role: role, Instance: role, Deployment: b.deployment, Pages: b.pages, LoopRooms: b.rooms, Scatter: b.large,
		}}
	}
	b.prefill, b.decode = member(agent.Prefill), member(agent.Decode)
	nodes := agent.Cluster{b.prefill, b.decode}
	err := nodes.Start(ctx, b.config.Launch)
	if err == nil {
		err = measure()
	}
	return cmp.Or(err, nodes.Close(killWait))
}

// Rooms measures the rooms and their baseline for each entry of Config.InFlight. Then it measures verified rooms, with new
// nodes: the pools of two pairs may not fit into memory together.
func (b *Bench) Rooms(ctx context.Context) (*Result, error) {
	r := &Result{Provider: b.config.Provider, Model: b.deployment.Model.ID, Tokens: b.tokens, RoomBytes: b.RoomBytes, Rounds: b.config.Rounds}
	for _, n := range b.config.InFlight {
		r.InFlight = append(r.InFlight, &caseResult{InFlight: n})
	}
	if err := b.withNodes(ctx, "", func() error { return b.measure(ctx, r) }); err != nil {
		return r, err
	}
	b.verify = "all"
	return r, b.withNodes(ctx, "", func() error { return b.measureVerified(ctx, r) })
}

func (b *Bench) measureVerified(ctx context.Context, r *Result) error {
	for _, c := range r.InFlight {
		var rounds []round
		load := agent.Load{InFlight: c.InFlight, Duration: b.config.Duration / shortRound, Check: true}
		for range 1 + b.config.Rounds { // the first warms up and checks the bytes
			prefill, decode, err := b.loop(ctx, load)
			if err != nil {
				return err
			}
			rounds = append(rounds, roundOf(prefill, decode))
			load.Duration, load.Check = b.config.Duration, false
		}
		c.Verified = medianTiming(rounds[1:])
		c.VerifiedCPUUSPerRoom = median(rounds[1:], func(r round) float64 { return r.roomCPU })
	}
	return nil
}

// measure runs all rounds. Bytes are checked before and after them, outside of the timed part.
func (b *Bench) measure(ctx context.Context, r *Result) error {
	for _, c := range r.InFlight {
		warmUp := agent.Load{InFlight: c.InFlight, Duration: b.config.Duration / shortRound, Check: true}
		if _, _, err := b.loop(ctx, warmUp); err != nil {
			return err
		}
		if _, err := b.echo(ctx, warmUp); err != nil {
			return err
		}
	}
	var roundTrips []float64
	order := slices.Clone(r.InFlight)
	for range b.config.Rounds {
		for _, c := range order {
			if err := b.addRound(ctx, c); err != nil {
				return err
			}
		}
		idle, err := b.echo(ctx, agent.Load{InFlight: 1, Duration: b.config.Duration})
		if err != nil {
			return err
		}
		roundTrips = append(roundTrips, report.Micros(idle.P50))
		slices.Reverse(order) // so that a drift in the machine's speed favours no case
	}
	for _, c := range r.InFlight {
		if b.config.Messages {
			if err := b.countMessages(ctx, c); err != nil {
				return err
			}
		}
		if _, _, err := b.loop(ctx, agent.Load{InFlight: c.InFlight, Check: true}); err != nil {
			return err
		}
	}
	r.summarize(bench.Median(roundTrips))
	return nil
}

// addRound measures a case and its baseline once. The baseline is the bare transport for large rooms,
// and the bare remoting for small ones.
func (b *Bench) addRound(ctx context.Context, c *caseResult) error {
	load := agent.Load{InFlight: c.InFlight, Duration: b.config.Duration}
	if len(c.Rounds) == b.config.Rounds-1 && b.config.Profile != "" {
		load.Profile = filepath.Join(b.config.Profile, fmt.Sprintf("rooms-%d", c.InFlight))
	}
	prefill, decode, err := b.loop(ctx, load)
	if err != nil {
		return err
	}
	r := roundOf(prefill, decode)
	if b.large {
		config := bench.TransportConfig{Config: b.config.Config, Provider: b.config.Provider, Blocks: []uint64{b.block}, Rows: bench.Scattered}
		config.Rounds = 1
		limit, err := bench.MeasureTransport(ctx, config)
		if err != nil {
			return fmt.Errorf("measure the transport: %w", err)
		}
		r.limitGBPerS = limit[0].GBPerS
	} else {
		limit, err := b.echo(ctx, load)
		if err != nil {
			return err
		}
		r.RemotingPerS, r.requestCPU = limit.PerS, report.Micros(limit.CPU)/float64(limit.Completed)
	}
	c.Rounds = append(c.Rounds, r)
	return nil
}

func (b *Bench) countMessages(ctx context.Context, c *caseResult) error {
	prefill, decode, err := b.loop(ctx, agent.Load{InFlight: c.InFlight, Duration: b.config.Duration / shortRound, Count: true})
	add := func(node string, counts map[string]uint64) {
		for _, what := range slices.Sorted(maps.Keys(counts)) {
			c.Messages = append(c.Messages, messageCount{node, what, float64(counts[what]) / float64(decode.Completed)})
		}
	}
	add(agent.Decode, decode.Messages)
	add(agent.Prefill, prefill.Messages)
	return err
}

// loop runs rooms between the engines inside the nodes.
func (b *Bench) loop(ctx context.Context, load agent.Load) (prefill, decode agent.Measurement, err error) {
	load.First, load.Tokens = b.next, b.tokens
	load.Wait = roundWait
	run := agent.Command{Op: agent.RunLoop, Load: load, Prefill: b.prefill.Engine.Instance, Wait: load.Duration + roundWait}
	b.prefill.Send(run)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		e, err := b.prefill.Next(ctx)
		prefill = e.Measured
		return err
	})
	g.Go(func() error {
		e, err := b.decode.Ask(ctx, run)
		decode = e.Measured
		b.prefill.Send(agent.Command{Op: agent.EndLoop, Room: decode.Next})
		return err
	})
	err = g.Wait()
	b.next = max(prefill.Next, decode.Next)
	return prefill, decode, err
}

// echo measures bare requests from decode to prefill. The returned CPU time covers both nodes.
func (b *Bench) echo(ctx context.Context, load agent.Load) (agent.Measurement, error) {
	before, beforeErr := b.usage(ctx)
	e, err := b.decode.Ask(ctx, agent.Command{Op: agent.Echo, Load: load, EchoTo: b.prefill.Ready.Remoting, Wait: load.Duration + roundWait})
	after, afterErr := b.usage(ctx)
	e.Measured.CPU = after.prefill - before.prefill + after.decode - before.decode
	return e.Measured, cmp.Or(beforeErr, err, afterErr)
}

type cpuTimes struct{ prefill, decode time.Duration }

// usage returns the CPU time that each node has used so far.
func (b *Bench) usage(ctx context.Context) (cpuTimes, error) {
	prefill, prefillErr := b.prefill.Ask(ctx, agent.Command{Op: agent.Usage})
	decode, decodeErr := b.decode.Ask(ctx, agent.Command{Op: agent.Usage})
	return cpuTimes{prefill.Measured.CPU, decode.Measured.CPU}, cmp.Or(prefillErr, decodeErr)
}
