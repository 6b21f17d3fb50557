package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"kvferry/pairing"
	"kvferry/transfer"
)

// plan is what a seed draws before the run begins.
type plan struct {
	deployment
	nic    nicKind
	rings  ringPlan
	limits transfer.Limits
	links  pairing.Limits
	policy linkPolicy // of one host; the others open links on demand
	bare   bool       // one host has no engines

	pauses      bool          // see addPauses
	sickens     bool          // see sick.go
	slows       bool          // see slow.go
	spare       bool          // the nodes also have spareProvider
	peerTimeout time.Duration // see cluster.Timing

	verifies bool // all rooms are verified
	late     bool // decode takes pages for a request only when prefill has opened its room; see watch.go
	damages  bool // bits flip in flight and after landing

	sglang     bool // naming engines set their limits as SGLang does; otherwise as vLLM does
	beats      bool // naming engines give signs of life, which costs events
	offers     bool // decode may take a request that prefill offers
	sheds      bool // prefill limits the share of stalled requests, which a naming engine does only if that is set
	mayNotDial bool // until the heal phase, nodes refuse to dial contact addresses

	requests int
	order    order
	limit    time.Duration // the time limit that callers pass
	busyFor  time.Duration // requests arrive during this time
	healAt   time.Duration // when the heal phase begins

	kinds            []faultKind
	faults           int           // number of one-time faults
	loss, twice, old int           // per 1000 messages: lost, duplicated, repeated seconds later
	slowest          time.Duration // longest extra delay of a message
	lags             bool          // mailboxes lag
}

// mild reports whether requests must complete even before the heal phase.
func (p *plan) mild() bool { return len(p.kinds) == 0 && p.requests == 1 && p.loss < 60 }

func (p *plan) String() string {
	var kinds []string
	each(p.kinds, func(k faultKind) { kinds = append(kinds, k.String()) })
	return fmt.Sprintf("prefill %+v as %v; decode %+v as %v; naming engines: %v; like SGLang: %v; late pages: %v; signs of life: %v; groups %v and %v; both roles: %v; expectations: %v; stalled share: %v; rings %+v; verified: %v; damage: %v; %s NIC; %d requests within %v; %d faults of %q; loss %d/1000, duplicates %d/1000, delays up to %v; "+
		"links idle after %v, %d handshakes at a time, one host's links %s; peers may be silent for %v",
		p.prefill, p.prefills, p.decode, p.replicas, p.naming, p.sglang, p.late, p.beats, p.prefillGroups, p.decodeGroups, p.bothRoles, p.expects, p.sheds, p.rings, p.verifies, p.damages, p.nic, p.requests, p.busyFor, p.faults, kinds, p.loss, p.twice, p.slowest,
		p.links.IdleAfter, p.links.Handshakes, p.policy, p.peerTimeout)
}

// draw draws the plan of a run. Most runs resemble servers with GPUs: their engines name pages, have rings, and verify.
func draw(rng *rand.Rand) plan {
	p := drawCommon(rng, rng.IntN(5) > 0)
	if p.naming && rng.IntN(4) == 0 {
		p.extend(rng)
	}
	if p.naming && p.order == decodeFirst && rng.IntN(4) > 0 { // only SGLang's retracted requests come in this order
		p.order = prefillFirst
	}
	p.sglang, p.offers = !p.expects && rng.IntN(3) > 0, p.order == prefillFirst && rng.IntN(4) == 0
	if p.naming && !p.bothRoles && len(p.decodes) == 1 && rng.IntN(8) == 0 {
		p.prefills = append(p.prefills, otherPrefillName)
	}
	p.beats = p.naming && (p.has(freeze) && rng.IntN(8) > 0 || rng.IntN(8) == 0)
	p.mayNotDial = !p.mild() && rng.IntN(6) == 0
	if p.naming && rng.IntN(10) < 7 {
		p.rings = drawRings(rng, &p)
	}
	p.verifies = rng.IntN(5) < 2 || p.rings.both() && rng.IntN(3) > 0
	p.damages = p.verifies && slices.ContainsFunc(p.kinds, faultKind.disconnects) && rng.IntN(3) == 0
	if p.rings.both() && rng.IntN(2) == 0 && (p.verifies || rng.IntN(4) == 0) { // a run that does not verify must not use them
		p.addOutboxes(rng)
	}
	if p.rings.both() && rng.IntN(3) == 0 {
		p.addHostOutboxes(rng)
	}
	p.late = p.naming && p.sglang && p.order == together && rng.IntN(4) == 0
	return p
}

// drawCommon draws what runs of both kinds of engines have.
func drawCommon(rng *rand.Rand, naming bool) plan {
	p := plan{deployment: drawDeployment(rng, naming), nic: pick(rng, checked, remote, stuck), lags: rng.IntN(4) == 0, peerTimeout: noticedAfter}
	p.requests, p.order = 1+rng.IntN(6), pick(rng, together, together, together, together, prefillFirst, prefillFirst, decodeFirst)
	p.busyFor = time.Duration(500+rng.IntN(3000)) * time.Millisecond
	p.healAt = p.busyFor + time.Duration(500+rng.IntN(4000))*time.Millisecond
	// Each run has only some kinds of faults (swarm testing), so that one kind cannot always hide another.
	oneIn := pick(rng, 4, 4, 4, 12, 0)
	for k := range faultKinds {
		if oneIn > 0 && rng.IntN(oneIn) == 0 && (k != sameNumber || p.hashes) && (k != freeze || naming) {
			p.kinds, p.faults = append(p.kinds, k), 1+rng.IntN(8)
		}
	}
	second := time.Second
	if slices.ContainsFunc(p.kinds, faultKind.disconnects) && rng.IntN(4) == 0 { // let limits expire during an outage
		second /= 4
	}
	p.limits, p.limit = drawLimits(rng, second), time.Duration(3+rng.IntN(6))*second
	p.loss, p.twice = pick(rng, 0, 0, rng.IntN(200)), pick(rng, 0, 0, rng.IntN(200))
	if p.has(oldMessages) {
		p.old = 1 + rng.IntN(60)
	}
	p.slowest = pick[time.Duration](rng, 2, 2, 20, 400) * time.Millisecond
	p.links, p.bare = drawLinkLimits(rng), rng.IntN(10) == 0
	if rng.IntN(6) == 0 {
		p.policy = pick(rng, keepOpen, alwaysOn)
	}
	return p
}

// drawLinkLimits draws the limits of links. In most runs links go idle between requests, and handshakes queue.
func drawLinkLimits(rng *rand.Rand) pairing.Limits {
	if rng.IntN(32) == 0 {
		return pairing.Limits{}.Resolve()
	}
	return pairing.Limits{IdleAfter: pick[time.Duration](rng, 1, 200, 700, 2000) * time.Millisecond, Handshakes: pick(rng, 1, 4)}.Resolve()
}

// drawLimits draws the limits of rooms. Most runs scale the defaults down, to stay short.
func drawLimits(rng *rand.Rand, second time.Duration) transfer.Limits {
	l := transfer.Limits{
		Wait: 5 * second, WaitMax: longLimit, ResendFirst: second / 10, ResendMost: second / 2,
		Progress: 4 * second, Standstill: 9 * second, Stall: 9 * second, Grace: 12 * second, Word: 2 * second, Decide: 3 * second,
		Vote: 10 * second, Drain: second, Refence: 3 * second / 2, Local: 3 * second, Linger: 6 * second, EarlyKeep: 15 * second,
	}
	if rng.IntN(16) == 0 {
		l = transfer.Limits{}
	}
	l.Window = 1 + rng.IntN(4)
	l.WriteBytes = 1 + rng.Uint64N(60)
	if l.WriteBytes < 12 { // tiny writes make a run slow, so they are rarer
		l.WriteBytes = 1 + rng.Uint64N(60)
	}
	l.GrantRuns = 1 + rng.IntN(3)
	l, err := l.Resolve()
	if err != nil {
		panic(err)
	}
	return l
}
