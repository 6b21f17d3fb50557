package sim

import (
	"time"

	"kvferry/messages"
)

// These scenarios are about links that are idle, or that could go idle.
var idleScenarios = []scenario{
	{"links wake", wake},
	{"a room begins as a link goes idle", crossedOffer},
	{"a wake-up loses a message", lossyWake},
	{"an idle peer loses its state", lostIdlePeer},
	{"engines detach while messages are lost", unheardDetach},
	{"decode freezes", frozenDecode},
}

// restWithoutFaults brings the cluster to rest. From then on no link or pairing may fail.
func (sim *simulation) restWithoutFaults() {
	sim.loss = 0
	sim.rest()
	sim.faultless = true
}

// wake compares the first room on idle links with the next one.
func wake(sim *simulation) {
	const wakeMost = 50 * time.Millisecond
	sim.plan.lags = false // lagging mailboxes vary the time of a room by more than wakeMost
	sim.restWithoutFaults()
	if first, next := sim.timeRoom(), sim.timeRoom(); first > next+wakeMost {
		sim.fail("slow-wake", "the first room takes %v and the next %v, want at most %v more", first, next, wakeMost)
	}
}

// timeRoom returns how long decode waits for a token that prefill has already computed.
func (sim *simulation) timeRoom() (took time.Duration) {
	r := sim.script(1, true)
	r.eager, r.sudden = true, true
	r.start(&r.prefill)
	sim.await(promptly, func() bool { return every(r.prefill.jobs, func(j *job) bool { return j.computed }) })
	began := sim.now
	r.start(&r.decode)
	sim.expectEnd("slow-wake", r.jobs())
	each(r.decode.jobs, func(j *job) { took = max(took, j.endedAt-began) })
	return took
}

// crossedOffer begins a request just when a link offers to go idle.
func crossedOffer(sim *simulation) {
	sim.restWithoutFaults()
	sim.timeRoom()
	sim.raceOffer = true
	sim.await(sim.plan.links.IdleAfter+4*sim.plan.links.PingEvery, func() bool { return !sim.raceOffer })
	sim.raceOffer = false
}

// lossyWake loses one message of a handshake. The room must be delayed by at most one resend.
func lossyWake(sim *simulation) {
	sim.plan.lags = false
	sim.restWithoutFaults()
	sim.loseNext = pick(sim.rng,
		func(e *messages.Envelope) bool { return e.GetHello() != nil },
		func(e *messages.Envelope) bool { return e.GetHelloAck() != nil },
		func(e *messages.Envelope) bool { return e.GetPing() != nil })
	r := sim.script(1, true)
	r.callBoth()
	sim.expect("slow-wake", sim.plan.links.PingEvery*3/2, r.jobs(), "result", (*job).hasEnded)
}

// lostIdlePeer sends a request right after the peer of an idle link has lost its state. That request may
// fail, but the next one must complete.
func lostIdlePeer(sim *simulation) {
	sim.rest()
	l := pick(sim.rng, filter(sim.hosts[0].process.links, (*link).wanted)...)
	pick(sim.rng, l, l.host.process.link(l.p.id)).losePeer()
	sim.settle("after the peer lost its state")
	sim.script(1, true).callBoth()
}

// unheardDetach detaches all engines of a node while its messages are lost. The node then forgets its idle
// peers and has no reason to contact them. The peers must still remove the engines from their directories.
func unheardDetach(sim *simulation) {
	sim.loss = 0
	sim.rest()
	const away = 5 * time.Second // longer than pairing.Limits.ProbeTimeout plus one handshake
	p := pick(sim.rng, sim.hosts...).process
	each(p.servers, func(s *server) { p.detach(s, away+time.Second) })
	sim.loss = 1000
	sim.runFor(pollEvery)
	sim.loss = 0
	each(filter(p.links, (*link).idle), (*link).crash)
	if !sim.await(away, func() bool { return sim.staleEngine() == "" }) {
		sim.fail("stale-engine", "%v after the detach, %s", away, sim.staleEngine())
	}
}

// frozenDecode stops the decider's node while a room is open but sends no messages. The nodes that depend
// on it must suspect it without help from gossip. They then fail the room, and the stopped node
// must learn that when it resumes.
func frozenDecode(sim *simulation) {
	const suspectMost = 3 * time.Second
	sim.loss = 0
	sim.rest()
	r := sim.script(1, false)
	r.lastChunkDelay, r.connected = longLimit, false
	r.callBoth()
	sim.runFor(sim.between(500*time.Millisecond, 3*time.Second))
	frozen := r.decode.jobs[0].host.process
	frozen.stopped = true
	sim.noteTrouble(lost, frozen.host, frozen.host)
	sim.expect("unwatched", suspectMost, r.jobs(), "suspect link", func(j *job) bool {
		l, room := j.host.process.link(frozen.id), j.engine.rooms[r.room]
		return l == nil || room == nil || j.ended || !room.dependsOn(l) || l.suspect || l.gone
	})
	sim.updateGossip()
	sim.runFor(deadAfterHigh)
	frozen.resume()
	sim.expect("waited-out", 3*time.Second, r.decode.jobs, "result", (*job).hasEnded)
	each(filter(r.prefill.jobs, func(j *job) bool { return !j.ended }), (*job).abort)
}

func (r *request) callBoth() {
	r.call(&r.prefill)
	r.call(&r.decode)
}
