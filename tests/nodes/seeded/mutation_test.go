package seeded_test

import (
	"testing"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/tests/support/extent"
)

// The runs must detect wiring faults between actors: lost local messages, and a supervisor that restarts
// an actor without its state instead of stopping it.
func TestSeededRunsDetectInjectedFaults(t *testing.T) {
	extent.Long(t, "hundreds of seeds")
	if extent.RaceDetector {
		t.Skip("slow under the race detector, and uses only one goroutine; .ci/run runs this test without the detector")
	}
	const within = 60 // seeds
	restart := actor.WithSupervisor(actor.NewOneForOneStrategy(10, 0, actor.DefaultDecider))
	for _, fault := range []struct {
		name string
		base []actor.PropsOption
		lose func(any) bool
	}{
		{name: "an actor that fails is restarted", base: []actor.PropsOption{restart}},
		{name: "an engine is not notified that a room's actor is gone", lose: lost[*actors.RoomGone]},
		{name: "an engine is not notified that a write ended", lose: lost[*actors.WriteDone]},
		{name: "an engine is not notified that a grant is closed", lose: lost[*actors.GrantRevoked]},
		{name: "an engine is not notified that a generation is fenced", lose: lost[*actors.LinkFenced]},
		{name: "a peer is not notified that its node is gone", lose: lost[*actors.NodeDown]},
		{name: "the transport is not notified that an engine is gone", lose: lost[*actors.EndOwner]},
	} {
		t.Run(fault.name, func(t *testing.T) {
			for seed := range uint64(within) {
				d := &run{t: t, base: fault.base, lose: fault.lose}
				if d.simulate(seed); len(d.failures) > 0 {
					t.Logf("seed %d: %s", seed, d.failures[0])
					return
				}
			}
			t.Errorf("not detected within %d seeds", within)
		})
	}
}

func lost[M any](message any) bool {
	_, is := message.(M)
	return is
}
