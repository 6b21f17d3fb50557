package verbs

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// TestSwarm runs writes under random device faults. It checks that no page changes after its
// grant closes, no source is read after its write completes, landed bytes are correct, every
// write completes once, and nothing hangs. It does not check the source of a write that completes
// as Unknown. KVFERRY_SEEDS=FIRST-LAST selects other seeds.
func TestSwarm(t *testing.T) {
	extent.Slow(t)
	first, last := 1, 12
	if s := os.Getenv("KVFERRY_SEEDS"); s != "" {
		if _, err := fmt.Sscanf(s, "%d-%d", &first, &last); err != nil {
			t.Fatalf("KVFERRY_SEEDS is %q, want FIRST-LAST", s)
		}
	}
	for seed := first; seed <= last; seed++ {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			t.Parallel()
			newSwarm(t, uint64(seed)).play()
		})
	}
}

const (
	swarmPage   = 12 << 10
	swarmPages  = 64
	swarmRounds = 12
	swarmCanary = 0xC5
	swarmPoison = 0x5A

	// swarmDrain limits the wait for a dead queue pair and for a read-back. Busy cores can exceed it, which a run takes as one more fault.
	swarmDrain = 50 * time.Millisecond
)

// swarm is one run, in which a writes to b.
type swarm struct {
	*rdmatest.World
	t        *testing.T
	rng      *rand.Rand
	f        *soft
	a, b     *Provider
	devices  [2]int
	number   uint64
	up       bool
	rates    struct{ trouble, quiesce, revoke, fence int } // per thousand
	from, to rdmatest.Region
}

func newSwarm(t *testing.T, seed uint64) *swarm {
	s := &swarm{t: t, rng: rand.New(rand.NewPCG(seed, 99)), f: newSoft()}
	s.f.retry = 5 * time.Millisecond
	s.devices = [2]int{1 + s.rng.IntN(3), 1 + s.rng.IntN(2)}
	if s.rng.IntN(2) == 0 {
		s.f.limit = func(string) Limits {
			l := softLimits
			l.MaxQPWR, l.MaxSGE, l.MaxMR = 64, 2, 100<<10
			return l
		}
	}
	config := func(c *Config) {
		c.ChunkBytes, c.QueuePairs = 4<<10<<s.rng.IntN(4), 1+s.rng.IntN(3)
		c.drain = time.Minute // until the memory is registered
		c.StallTimeout, c.GoneTimeout, c.DestroyTimeout = 300*time.Millisecond, 600*time.Millisecond, 600*time.Millisecond
		c.Log = nil
	}
	s.a, s.b = softNode(t, s.f, "a", s.devices[0], config), softNode(t, s.f, "b", s.devices[1], config)
	var b rdma.Provider = s.b
	if seed%4 == 1 { // b uses device memory, where writes become visible late
		s.f.visibleAfter = 30 * time.Millisecond
		b = gpus{s.b}
		s.f.lag = func() time.Duration { return 2 * swarmDrain } // registering reads back, here as slowly as on busy cores
	}
	s.World = rdmatest.NewWorld(t, s.a, b)
	s.from, s.to = s.Register(s.A, swarmPage*swarmPages), s.Register(s.B, swarmPage*swarmPages)
	s.to.Fill(swarmCanary)
	for _, p := range []*Provider{s.a, s.b} {
		p.mu.Lock()
		p.config.drain = swarmDrain
		p.mu.Unlock()
	}
	return s
}

func (s *swarm) play() {
	// Devices draw random numbers in a nondeterministic order, so they get a separate generator.
	s.f.mu.Lock()
	pick := func(rates ...int) int { return rates[s.rng.IntN(len(rates))] }
	s.rates.trouble, s.rates.quiesce, s.rates.revoke, s.rates.fence = pick(0, 0, 80), pick(0, 50), pick(0, 50), pick(0, 200)
	rates := [...]int{noAnswer: pick(0, 10, 30), isLate: pick(0, 20, 60), flushOnly: pick(0, 5)}
	deviceRNG := rand.New(rand.NewPCG(s.rng.Uint64(), 1))
	s.f.injected = func(*softQueue) injected {
		for what, rate := range rates {
			if deviceRNG.IntN(1000) < rate {
				return injected(what)
			}
		}
		return arrives
	}
	s.f.lag = func() time.Duration { return time.Duration(deviceRNG.IntN(3)) * 50 * time.Microsecond }
	s.f.late = func() time.Duration { return s.f.retry * time.Duration(1+deviceRNG.IntN(6)) }
	slow := []byte{0, 'a', 'b'}[s.rng.IntN(3)]
	s.f.slow = func(q *softQueue) time.Duration {
		if q.nic.name[0] != slow {
			return 0
		}
		return time.Duration(deviceRNG.IntN(40)) * time.Millisecond
	}
	s.f.onNew = func(q *softQueue) {
		switch deviceRNG.IntN(30) {
		case 0:
			q.partial = 1 + deviceRNG.IntN(3)
		case 1:
			q.destroyFailures = deviceRNG.IntN(4)
		case 2:
			q.halfway = deviceRNG.IntN(3)
		case 3:
			q.full = deviceRNG.IntN(10)
		}
		if q.nic.name[0] == slow { // it keeps receiving until it is destroyed
			q.failErr = &CallError{Call: "ibv_modify_qp to ERR", Device: q.nic.name, Err: syscall.EIO}
		}
	}
	s.f.mu.Unlock()
	for range swarmRounds {
		s.connect()
		s.round()
	}
	s.f.mu.Lock()
	s.f.injected, s.f.onNew = nil, nil
	clear(s.f.cut)
	s.f.mu.Unlock()
	s.fence()
	s.Close()
}

// connect connects a new generation unless one is up.
func (s *swarm) connect() {
	for tries := 0; !s.up; tries++ {
		if tries == 20 {
			s.t.Fatal("no session came up in 20 attempts")
		}
		s.number++
		for _, x := range [][2]*rdmatest.Node{{s.A, s.B}, {s.B, s.A}} {
			if err := x[0].Connect(s.number, x[1]); err != nil {
				s.t.Fatal(err)
			}
		}
		s.up = s.isUp(s.A) && s.isUp(s.B)
		if !s.up {
			s.f.mu.Lock()
			clear(s.f.cut)
			s.f.mu.Unlock()
			s.fence()
		}
	}
}

// isUp waits until a node's session connects or fails, and reports whether it is up.
func (s *swarm) isUp(n *rdmatest.Node) (is bool) {
	n.Await("connected or disconnected", func(evs []rdma.Event) bool {
		for i := len(evs) - 1; i >= 0; i-- {
			switch ev := evs[i].(type) {
			case rdma.Connected:
				if ev.Session == n.Session(s.number) {
					is = true
					return true
				}
			case rdma.Disconnected:
				if ev.Session == n.Session(s.number) {
					is = false
					return true
				}
			}
		}
		return false
	})
	return is
}

// fence fences both sides, and waits until neither has a hung session.
func (s *swarm) fence() {
	s.A.Fence(s.number)
	s.B.Fence(s.number)
	for _, p := range []*Provider{s.a, s.b} {
		eventually(s.t, "all queue pairs are gone", func() bool { p.mu.Lock(); defer p.mu.Unlock(); return len(p.hung) == 0 })
	}
	s.up = false
}

// trouble injects a random device fault.
func (s *swarm) trouble() {
	a, b := fmt.Sprintf("a%d", s.rng.IntN(s.devices[0])), fmt.Sprintf("b%d", s.rng.IntN(s.devices[1]))
	victim := []string{a, b}[s.rng.IntN(2)]
	switch s.rng.IntN(8) {
	case 0:
		s.f.sever(a, b, true)
	case 1, 2:
		s.f.sever(a, b, false)
	case 3:
		s.f.send(victim, deviceEvent{kind: eventPortDown, port: 1, text: "port error"})
		s.f.send(victim, deviceEvent{kind: eventPort, port: 1, text: "port active"})
	case 4:
		if qs := s.f.queuesOf(victim); len(qs) > 0 {
			s.f.mu.Lock()
			qs[0].breakLocked()
			s.f.mu.Unlock()
		}
	case 5:
		if qs := s.f.queuesOf(victim); len(qs) > 0 {
			s.f.mu.Lock()
			qs[0].mute = true
			s.f.mu.Unlock()
			s.f.send(victim, deviceEvent{kind: eventQueue, queue: qs[0].qpn, text: "completion queue error"})
		}
	}
}
