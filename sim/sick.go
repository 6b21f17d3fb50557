package sim

import (
	"time"

	"kvferry/messages"
	"kvferry/pairing"
)

// A sick network passes what is small, and loses what is large, as a switch with too low an MTU does. Gossip notices nothing.

const (
	sickEvery = 10 * pausesEvery // one seed in so many has a sick network instead of pauses

	// spareProvider is the second provider of some runs. It stays healthy.
	spareProvider = "spare"

	// packetBytes is the largest piece that passes, apart from a probe. The rows of a run have a few bytes.
	packetBytes = 8

	// jamMost is how long a lost message may block its connection, until that is replaced.
	jamMost = 15 * time.Second

	// outageMost is how soon a request must end if no way works. sickLimit is its own limit, as in SGLang.
	outageMost = 75 * time.Second
	sickLimit  = 300 * time.Second
)

// addSickness gives every second run a spare provider. Like the default window, that of the run has a place for each receiver.
func (p *plan) addSickness(seed uint64) {
	p.sickens = true
	p.spare = seed/sickEvery%2 == 0
	p.limits.Window = max(p.limits.Window, p.decode.tp*p.decode.pp, p.prefill.tp*p.prefill.pp) // with both roles, prefill receives too
}

// endpoints returns the providers of a process, in order of preference.
func (p *process) endpoints() []*messages.Endpoint {
	all := []*messages.Endpoint{{Provider: simProvider, Endpoint: []byte(p.host.address)}}
	if p.sim.plan.spare {
		all = append(all, &messages.Endpoint{Provider: spareProvider, Endpoint: []byte(p.host.address)})
	}
	return all
}

func (q *piece) long() bool { return !q.write.isTest && q.n > packetBytes }

// swallows reports whether a sick network loses a piece. The later pieces of its stripe wait behind it.
func (s *session) swallows(q *piece) bool {
	sim := s.nic.sim
	if sim.sick&data != 0 && s.provider != spareProvider && q.long() && !q.stripe.mute {
		sim.covered.add(coverSwallowed)
		s.mute(q.stripe)
	}
	return q.stripe.mute
}

// jams reports whether a sick network loses an envelope. Only those of the link itself are small, and they too wait behind a large one.
func (sim *simulation) jams(path *netPath, e *messages.Envelope) bool {
	if sim.sick&control == 0 {
		return false
	}
	large := e.GetRoom() != nil || e.GetRing() != nil || e.GetCatalog() != nil
	if large && sim.now >= path.jammedUntil {
		sim.covered.add(coverJammed)
		path.jammedUntil = sim.now + sim.between(jamMost/2, jamMost)
	}
	return sim.now < path.jammedUntil
}

// showProgress tells both links of a piece that has landed. Other runs save these events, because their faults are too short to need them.
func (s *session) showProgress(q *piece) {
	p := s.nic.p
	if p.sim.linksAreSlow() {
		s.showLanding()
	}
	if p.sim.plan.sickens || p.sim.linksAreSlow() {
		p.toLink(s.peer, pairing.Progress{Long: q.long()})
		p.sim.processOf(s.peer).toLink(p.id, pairing.Progress{Long: q.long()})
	}
}

func (sim *simulation) setSick(planes plane) {
	sim.sick = planes
	sim.faultAt = sim.now
	sim.trace("", "", "", "large pieces vanish: %v; large messages: %v", planes&data != 0, planes&control != 0)
}

// providerSickens sends requests while only the spare provider carries them, and while the links try to return.
func providerSickens(sim *simulation) {
	sim.loss = 0
	sim.setSick(data)
	for range 3 {
		r := sim.pausedRequest(0)
		r.limit = sickLimit
		r.begin()
		sim.settle("with a sick provider")
		sim.runFor(sim.between(0, 20*time.Second))
	}
	sim.setSick(0)
}

// networkSickens leaves no way for a request that both sides have. The next one must complete when the network is mended.
func networkSickens(sim *simulation) {
	sim.loss = 0
	r := sim.newRequest()
	r.order = together
	r.limit = sickLimit
	r.lastChunkDelay = 3 * time.Second
	r.mustComplete = false
	r.connected = false
	r.begin()
	sim.runFor(r.lastChunkDelay)
	for _, a := range sim.hosts {
		sim.noteTrouble(lost, a, a)
	}
	sim.setSick(pick(sim.rng, data, data|control))
	sim.expect("waited-out", outageMost, r.jobs(), "result", (*job).hasEnded)
	sim.setSick(0)
	sim.settle("after the network is mended")
	sim.anyRequest().begin()
}
