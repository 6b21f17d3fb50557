package scale

import (
	"math/rand/v2"
	"slices"
	"time"

	"kvferry/messages"
)

// fetch identifies one description at one receiving process.
type fetch struct {
	by          messages.Node
	description *messages.EngineDescription
}

// measureWave disturbs a quiet cluster, and measures until the cluster is quiet again. disturb returns the
// time from which the recovery counts.
func (s *simulation) measureWave(name string, disturb func() time.Time) Wave {
	s.peakHandshakes, s.fetches = 0, map[fetch]int{}
	s.takeTraffic(1)
	began := disturb()
	s.awaitWhole()
	w := Wave{Name: name, Whole: s.now.Sub(began)}
	s.progress("%s: whole after %v", name, w.Whole)
	s.awaitQuiet()
	w.Quiet, w.Handshakes = s.now.Sub(began), s.peakHandshakes
	w.Gossip, w.Actors = s.takeTraffic(1)
	for _, n := range s.fetches {
		w.Fetches += float64(n)
		w.FetchesMost = max(w.FetchesMost, n)
	}
	w.Fetches /= float64(max(1, len(s.fetches)))
	return w
}

func (s *simulation) coldStart() time.Time {
	s.startAll(s.hosts)
	return s.now
}

// restartHalf crashes half of the nodes, and starts them again at the same addresses.
func (s *simulation) restartHalf() time.Time {
	half := s.hosts[:len(s.hosts)/2]
	for _, h := range half {
		h.process.crash()
	}
	s.startAll(half)
	return s.now
}

// partition cuts the cluster in two halves for partitionLength.
func (s *simulation) partition() time.Time {
	var ips []string
	half := len(s.hosts) / 2
	for i, h := range s.hosts {
		h.cutOff, ips = i < half, append(ips, h.ip)
	}
	s.net.Split(ips[:half], ips[half:])
	end := s.now.Add(partitionLength)
	s.await("the partition ends", func() bool { return !s.now.Before(end) })
	s.net.HealAll()
	for _, h := range s.hosts {
		h.cutOff = false
		h.repeats.forget()
	}
	return s.now
}

// rollingRestart stops and starts all instances in batches. Each batch waits until the cluster is whole.
func (s *simulation) rollingRestart() time.Time {
	began := s.now
	for batch := range slices.Chunk(s.hosts, max(1, s.shape.Instances/rollingBatches)*s.shape.ranks()) {
		s.awaitWhole()
		if s.err != nil {
			break
		}
		for _, h := range batch {
			h.process.leave()
		}
		s.await("the batch has stopped", func() bool { return !slices.ContainsFunc(batch, func(h *host) bool { return h.process != nil }) })
		s.startAll(batch)
	}
	return began
}

func (s *simulation) startAll(hosts []*host) {
	for _, h := range hosts {
		s.after(rand.N(startSpread), func() { s.start(h) })
	}
}

// awaitWhole waits until process.whole holds for all nodes at the same moment.
func (s *simulation) awaitWhole() {
	next := 0 // the node that failed the last check probably fails the next one too
	s.await("the cluster is whole", func() bool {
		for range s.hosts {
			if p := s.hosts[next].process; p == nil || !p.whole() {
				return false
			}
			next = (next + 1) % len(s.hosts)
		}
		return true
	})
}

// whole reports whether the process knows the running process of every other host, and its engine is paired
// with the running engines of every instance of the other role.
func (p *process) whole() bool {
	s := p.sim
	for _, h := range s.hosts {
		if h.process == nil {
			return false
		}
		if l := p.links[h.process.id]; h != p.host && (l == nil || !l.member) {
			return false
		}
	}
	outdated := func(m messages.Member) bool { return s.byName[m.Node.Name].process.id != m.Node }
	for _, pair := range p.engine.Pairs {
		if !p.directory.Paired(pair.Prefill, pair.Decode) ||
			slices.ContainsFunc(pair.PrefillEngine, outdated) || slices.ContainsFunc(pair.DecodeEngine, outdated) {
			return false
		}
	}
	return len(p.engine.Pairs) == s.shape.Instances/2
}

// awaitQuiet waits until a whole second passes with no actor messages and almost no gossip except probes.
func (s *simulation) awaitQuiet() {
	s.await("the cluster is quiet", func() bool {
		gossip, actors := s.gossip.messages.Load(), s.actors.messages.Load()
		s.run(time.Second)
		return s.actors.messages.Load() == actors && float64(s.gossip.messages.Load()-gossip) < quietPackets*float64(len(s.hosts))
	})
}
