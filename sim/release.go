package sim

import (
	"math/rand/v2"

	"kvferry/kv"
	"kvferry/messages"
)

const (
	// rotatingProtocol is the last protocol version whose nodes elect writers only by the room's number.
	rotatingProtocol = 4
	// mixedEvery makes every second seed mix releases.
	mixedEvery = 2
)

// releases chooses the protocol version of each process, so a restart may update a host or take it back.
// It has its own random numbers, which leaves a seed's requests and faults independent of it.
type releases struct {
	mixed bool
	rng   *rand.Rand
}

func newReleases(seed uint64) releases {
	return releases{mixed: seed%mixedEvery == 0, rng: newRand(^seed)}
}

// next returns the newest protocol version of a process that starts.
func (r releases) next() uint32 {
	if !r.mixed {
		return messages.ProtocolVersion
	}
	return pick[uint32](r.rng, rotatingProtocol, messages.ProtocolVersion, messages.ProtocolVersion)
}

// fitOf returns the Fit that the process's release computes. An old one ignores the versions in the rosters.
func (p *process) fitOf(pair *messages.Pairing) *kv.Fit {
	if p.protocol > rotatingProtocol {
		return pair.Fit
	}
	return kv.Match(pair.Fit.Prefill(), pair.Fit.Decode())
}
