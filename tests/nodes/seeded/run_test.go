package seeded_test

import (
	"fmt"
	"hash"
	"hash/fnv"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/tests/nodes/seeded"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// TestSeededActors injects faults into two prefill and two decode nodes. The real actors, with their
// mailboxes and supervision, run on one goroutine in an order determined by the seed.
// KVFERRY_SEEDS=first-last selects seeds; with -v, a single seed prints a trace.
func TestSeededActors(t *testing.T) {
	first, last := harness.Seeds(t, 30)
	began, failed, seen := time.Now(), 0, map[string]int{}
	for seed := first; seed <= last; seed++ {
		d := &run{t: t, tracing: testing.Verbose() && first == last, seen: seen}
		if d.simulate(seed); len(d.failures) == 0 {
			continue
		}
		t.Errorf("seed %d:\n  %s\nreplay with a trace: KVFERRY_SEEDS=%d go test ./tests/nodes/seeded -run TestSeededActors -v", seed, strings.Join(d.failures, "\n  "), seed)
		if failed++; failed == 10 {
			t.Fatal("stopping after 10 failed seeds")
		}
	}
	t.Logf("%.1f seeds a second: %v", float64(last-first+1)/time.Since(began).Seconds(), seen)
}

// A seed gives the same sequence of messages on any number of processors.
func TestSeededRunsAreDeterministic(t *testing.T) {
	extent.Slow(t)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	seen := map[uint64]uint64{}
	for seed := range uint64(3) {
		want := uint64(0)
		for i, procs := range []int{1, 2, 4} {
			runtime.GOMAXPROCS(procs)
			d := &run{t: t}
			d.simulate(seed)
			if got := d.history.Sum64(); i == 0 {
				want = got
			} else if got != want {
				t.Errorf("seed %d: with %d processors history %x of %d messages, before it was %x", seed, procs, got, d.messages, want)
			}
		}
		if other, ok := seen[want]; ok {
			t.Errorf("seeds %d and %d give the same history", seed, other)
		}
		seen[want] = seed
	}
}

// run is the state of the simulation for one seed.
type run struct {
	t       *testing.T
	tracing bool
	base    []actor.PropsOption    // applied after all other options
	lose    func(message any) bool // selects messages to drop

	loop        *seeded.Loop
	rng         *rand.Rand // decides everything but the order of mailboxes
	net         *fabric.Net
	wire        *mem.Network
	log         *zap.Logger
	hosts       []*host
	slots       []*slot
	partitioned map[[2]*host]bool // fully cut pairs, stored in both orders

	idleAfter time.Duration // of on-demand links; 0 if links are always open

	faults      bool
	pending     int            // unhealed cuts and undelivered gossip events
	deaths      map[string]int // by class: messages until one of its actors fails
	processes   []*process     // including dead ones
	attachments uint64
	memory      []*rdma.Memory
	attempts    []*attempt
	grants      map[rdma.GrantID]messages.RoomID // including closed ones

	seen     map[string]int // event counts over all runs; may be nil
	history  hash.Hash64
	line     []byte // reused buffer for a history entry
	messages int
	failures []string
}

func (d *run) upTo(most time.Duration) time.Duration {
	return time.Duration(d.rng.Int64N(int64(most))) + 1
}

func (d *run) chance(p float64) bool { return d.rng.Float64() < p }

// some returns a random probability below most. It is 0 in half of the runs.
func (d *run) some(most float64) float64 { return max(0, d.rng.Float64()*2-1) * most }

func (d *run) fail(format string, args ...any) {
	d.trace("FAULT: "+format, args...)
	d.failures = append(d.failures, fmt.Sprintf(format, args...))
}

func (d *run) trace(format string, args ...any) {
	if d.tracing {
		d.t.Logf("%9.3f %s", d.loop.Now().Sub(time.Unix(1e9, 0)).Seconds(), fmt.Sprintf(format, args...))
	}
}

func (d *run) count(what string) {
	if d.seen != nil {
		d.seen[what]++
	}
}

// record adds a message to the history.
func (d *run) record(p *process, id string, message any) {
	d.messages++
	line := strconv.AppendInt(d.line[:0], d.loop.Now().UnixNano(), 10)
	line = append(append(append(line, p.name...), id...), reflect.TypeOf(message).String()...)
	d.history.Write(line)
	d.line = line
}

// longest bounds the wait for a room, which takes at most two minutes whatever happens to its callers.
const longest = 5 * time.Minute

func (d *run) simulate(seed uint64) {
	d.rng = rand.New(rand.NewPCG(seed, 2))
	d.loop = seeded.NewLoop(seed)
	d.loop.Lag = d.some(0.3)
	d.net = fabric.NewAt(d.loop, seed)
	data := mem.Config{Clock: d.loop, Fate: d.writeFaults(), Unordered: true, Observe: d.checkWrite}
	if d.chance(0.5) {
		data.RevokeDelay = time.Millisecond << d.rng.IntN(8)
	}
	var err error
	if d.wire, err = mem.NewNetwork(data); err != nil {
		d.t.Fatal(err)
	}
	d.history, d.partitioned, d.log = fnv.New64a(), map[[2]*host]bool{}, zap.NewNop()
	d.grants = map[rdma.GrantID]messages.RoomID{}
	if d.tracing {
		d.log = zaptest.NewLogger(d.t, zaptest.Level(zap.InfoLevel), zaptest.WrapOptions(zap.WithClock(traceClock{d.loop})))
	}
	// Short limits make links go idle and wake in the middle of the faults.
	d.idleAfter = []time.Duration{0, 100 * time.Millisecond, time.Second, 30 * time.Second}[seed%4]
	d.build()
	if !d.loop.Run(time.Minute, d.paired()) {
		d.fail("the instances are not paired within a minute")
	}
	d.loop.Run(time.Second, func() bool { return d.pending == 0 }) // until all nodes know each other
	d.rest(nil)
	start := d.alive()
	d.injectFaults()
	early := d.open(lastRooms, 0, 100, 0, false) // a crashed node may still be down
	if !d.loop.Run(2*time.Minute, d.paired()) {
		d.fail("the instances are not paired two minutes after the faults: %s", d.pairs())
	}
	d.loop.Run(longest, d.allOver)
	last := d.open(lastRooms+1, 0, 100, 0, false)
	d.loop.Run(longest, d.allOver)
	for _, a := range d.attempts {
		a.agree(d)
		for _, l := range a.callers {
			d.count("callers " + l.how())
		}
	}
	for _, l := range slices.Concat(early.callers, last.callers) {
		done, _ := l.known()
		if full := l.attempt == early && early.full(); !done && !full { // rooms that lost a caller may still fill the pools
			d.fail("the room after the faults: %s", l.end())
		}
	}
	if len(d.failures) == 0 {
		d.rest(start)
	}
	d.end()
}

// build starts the nodes and the engines of a deployment.
func (d *run) build() {
	model := harness.SmallModel()
	if d.chance(0.3) {
		model = harness.HybridModel()
	}
	shape := func() kv.Deployment {
		return kv.Deployment{Model: model, TP: 1 + d.rng.IntN(2), PP: 1 + d.rng.IntN(2), CP: 1}
	}
	p, q := shape(), shape()
	p.PageTokens, p.Layout = 16, kv.NHD
	q.PageTokens, q.Layout, q.PageAlign = 8, kv.HND, 16
	d.trace("prefill tp %d pp %d, decode tp %d pp %d, model %s", p.TP, p.PP, q.TP, q.PP, model.ID)
	for i := range 4 {
		d.hosts = append(d.hosts, &host{run: d, name: fmt.Sprintf("n%d", i), ip: fmt.Sprintf("10.0.0.%d", i+1)})
	}
	for side, l := range []*kv.Instance{harness.LayoutOf(d.t, p, 48), harness.LayoutOf(d.t, q, 96)} {
		for i := range l.Engines {
			h := d.hosts[side*2+i%2]
			s := &slot{host: h, instance: []string{"p", "d"}[side], role: messages.Role_ROLE_PREFILL, layout: l, rank: l.Engines[i].Rank}
			if side == 1 {
				s.role = messages.Role_ROLE_DECODE
			}
			h.slots, d.slots = append(h.slots, s), append(d.slots, s)
		}
	}
	for _, h := range d.hosts {
		d.loop.AfterFunc(d.upTo(time.Second), h.start)
	}
	d.loop.Run(time.Second, nil)
}

// paired returns a condition that holds once every node with engines reports the pair as ready.
func (d *run) paired() func() bool {
	asked, ready := map[*process]bool{}, map[*process]bool{}
	return func() bool {
		all := true
		for _, h := range d.hosts {
			p := h.process
			if p == nil {
				return false
			}
			for _, s := range h.slots {
				if s.engine == nil || !s.engine.serving {
					return false
				}
			}
			if len(h.slots) > 0 && !asked[p] {
				asked[p] = true
				p.awaitPair(func() { ready[p] = true })
			}
			all = all && (len(h.slots) == 0 || ready[p])
		}
		return all
	}
}

func (d *run) allOver() bool {
	for _, a := range d.attempts {
		for _, l := range a.callers {
			if !l.over {
				return false
			}
		}
	}
	return true
}

// traceClock stamps log lines with the virtual time.
type traceClock struct{ *seeded.Loop }

func (traceClock) NewTicker(d time.Duration) *time.Ticker { return time.NewTicker(d) }
