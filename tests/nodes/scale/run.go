// Package scale measures the control traffic and the recovery times of a large cluster in virtual time.
//
// Each node runs real gossip and the real state machines of packages pairing, engine and transfer. One loop
// stands in for the actors, remoting and the data provider. Runs are not repeatable, because gossip draws its
// own random numbers. scripts/scale-table.sh prints the tables.
package scale

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"kvferry/cluster"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/tests/support/fabric"
)

// simulation is a cluster with its network and its counters.
type simulation struct {
	loop
	shape    Shape
	layout   *kv.Instance
	hosts    []*host // by instance and rank
	byName   map[string]*host
	net      *fabric.Net         // carries gossip
	repeats  map[string]*repeats // by gossip address
	closing  sync.WaitGroup
	progress func(format string, args ...any)
	err      error // the first failure
	numbers  uint64

	gossip, actors meter
	callers        int // callers that wait for the result of a room
	unrelated      int // see Result
	peakHandshakes int
	fetches        map[fetch]int
}

// Run measures a cluster during each disturbance, and at each of the given rates of rooms per second. It
// must be called in a testing/synctest bubble. It fails if a room fails, or if the cluster does not recover;
// see Wave.Whole and Wave.Quiet.
// If `only` names a disturbance, Run measures just the cold start and that disturbance.
// Above restartHalfNodesMost nodes, the restart of half runs only if `only` names it.
func Run(shape Shape, roomRates []int, only string, progress func(format string, args ...any)) (Result, error) {
	r := Result{Shape: shape}
	if names := []string{"partition", "rolling restart", "restart of half"}; only != "" && !slices.Contains(names, only) {
		return r, fmt.Errorf("event: got %q, want one of %q", only, names)
	}
	s, err := newSimulation(shape, progress)
	if err != nil {
		return r, err
	}
	defer s.close()
	wave := func(name string, disturb func() time.Time) {
		if s.err == nil && (only == "" || only == name || len(r.Waves) == 0) {
			w := s.measureWave(name, disturb)
			progress("%s", w.cells())
			r.Waves = append(r.Waves, w)
		}
	}
	wave("cold start", s.coldStart)
	for _, rate := range roomRates {
		if s.err == nil && only == "" {
			load := s.measureLoad(rate)
			progress("rooms/s: %s", load.cells())
			r.Loads = append(r.Loads, load)
		}
	}
	s.awaitQuiet()
	wave("partition", s.partition)
	wave("rolling restart", s.rollingRestart)
	if only != "" || shape.nodes() <= restartHalfNodesMost {
		wave("restart of half", s.restartHalf)
	}
	r.Unrelated = s.unrelated
	return r, s.err
}

func newSimulation(shape Shape, progress func(string, ...any)) (*simulation, error) {
	layout, err := shape.layout()
	if err != nil {
		return nil, err
	}
	s := &simulation{
		loop: loop{now: time.Now(), timers: map[int64][]func(){}}, shape: shape, layout: layout, byName: map[string]*host{},
		net: fabric.New(1), progress: progress, repeats: map[string]*repeats{},
	}
	s.net.SetFaults(fabric.Faults{Latency: latency})
	for i := range shape.nodes() {
		instance, ip := i/shape.ranks(), fmt.Sprintf("10.0.%d.%d", i/250, i%250+1)
		h := &host{
			name: fmt.Sprintf("node-%04d", i), ip: ip, address: ip + ":7947", kv: &layout.Engines[i%shape.ranks()],
			endpoints: []*messages.Endpoint{{Provider: provider, Endpoint: []byte(ip + ":7948")}},
			instance:  fmt.Sprintf("prefill-%02d", instance/2), role: messages.Role_ROLE_PREFILL,
		}
		if instance%2 == 1 {
			h.instance, h.role = fmt.Sprintf("decode-%02d", instance/2), messages.Role_ROLE_DECODE
		}
		h.repeats.forget()
		s.repeats[fmt.Sprint(ip, ":", cluster.DefaultPort)] = &h.repeats
		s.hosts, s.byName[h.name] = append(s.hosts, h), h
	}
	return s, nil
}

func (s *simulation) close() {
	for _, h := range s.hosts {
		if h.process != nil {
			h.process.crash()
		}
	}
	s.closing.Wait()
	time.Sleep(timersExpire)
}

// seeds returns two hosts that never restart together.
func (s *simulation) seeds() []string { return []string{s.hosts[0].ip, s.hosts[len(s.hosts)-1].ip} }

func (s *simulation) instance(i int) []*host { return s.hosts[i*s.shape.ranks():][:s.shape.ranks()] }

func (s *simulation) unique() uint64 {
	s.numbers++
	return s.numbers
}

// fail records the first error. err may be nil.
func (s *simulation) fail(err error) { s.err = cmp.Or(s.err, err) }

// takeTraffic returns the traffic per node since the last call, divided by per.
func (s *simulation) takeTraffic(per float64) (gossip, actors Traffic) {
	per *= float64(len(s.hosts))
	return s.gossip.take(per), s.actors.take(per)
}

// await runs until a condition holds or the run has failed.
func (s *simulation) await(what string, holds func() bool) {
	for began, reported := s.now, s.now; s.err == nil && !holds(); s.run(pollEvery) {
		if waited := s.now.Sub(began); waited > waitLimit {
			s.fail(fmt.Errorf("waiting until %s: timed out after %v", what, waitLimit))
		} else if s.now.Sub(reported) >= progressEvery {
			s.progress("waiting until %s: %v", what, waited)
			reported = s.now
		}
	}
}
