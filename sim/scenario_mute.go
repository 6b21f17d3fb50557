package sim

import (
	"time"

	"kvferry/messages"
)

// In these scenarios the messages of rooms are lost for a long time, while links and gossip stay up.
// They take much simulated time, so few runs have them.
var muteScenarios = []scenario{{"silence", silence}, {"the outcome is lost", lostOutcome}, {"the outcome is lost", lostOutcome}}

// silence loses all messages after the grants, and prefill never computes. Every room must end by its own limits.
func silence(sim *simulation) {
	r := sim.script(1, false)
	r.limit, r.lastChunkDelay, r.connected = time.Second, time.Hour, false
	r.call(&r.prefill)
	r.call(&r.decode)
	sim.muted = func(*messages.Room) bool { return true }
	sim.expect("stuck", sim.settleLimit(), r.jobs(), "end", func(j *job) bool { return j.engine.machine.Idle() })
	sim.muted = nil
}

// lostOutcome completes a room at the decider and loses the outcome. The other participants have
// voted, so they must not report a failure, whatever happens next.
func lostOutcome(sim *simulation) {
	r, limits := sim.script(tokensMost, false), &sim.plan.limits
	r.connected = false
	sim.muted = func(m *messages.Room) bool { return m.GetOutcome() != nil }
	r.call(&r.prefill)
	r.call(&r.decode)
	sim.runFor(500 * time.Millisecond)
	switch sim.chance(4) {
	case 0:
		each(r.jobs(), (*job).abort)
	case 1:
		r.decode.jobs[0].host.process.restart()
	case 2: // the decider's room closes, so its engine must answer that room's senders from the recorded outcome
		r.connected, sim.loss = len(r.decode.jobs) == 1, 0
		sim.runFor(limits.Linger)
	default:
		sim.expect("stuck", sim.settleLimit(), r.jobs(), "result", (*job).hasEnded)
	}
	sim.muted = nil
}
