package sim

import (
	"testing"
	"time"

	"kvferry/messages"
)

func TestOverlappingCutsEachLastTheirOwnTime(t *testing.T) {
	for _, short := range []plane{control, data, control | gossip, allPlanes} {
		a, b := &host{index: 0}, &host{index: 1}
		sim := &simulation{hosts: []*host{a, b}}
		all := func(_, _ *host) bool { return true }
		sim.cut(control, 3*time.Second, all)
		sim.cut(short, time.Second, all)
		if sim.runFor(2 * time.Second); !sim.isCut(control, a, b) || sim.isCut(data|gossip, a, b) {
			t.Errorf("after the cut of planes %b has ended: want only the control plane cut", short)
		}
		if sim.runFor(2 * time.Second); sim.isCut(allPlanes, a, b) {
			t.Errorf("after the cut of planes %b and the long cut have ended: want no cut", short)
		}
	}
}

func TestAMildRunLosesOneMessageThatItsRequestWaitsFor(t *testing.T) {
	for _, e := range []*messages.Envelope{
		{Body: &messages.Envelope_Hello{Hello: &messages.Hello{}}},
		{Body: &messages.Envelope_HelloAck{HelloAck: &messages.HelloAck{}}},
		{Body: &messages.Envelope_Ping{Ping: &messages.Ping{}}},
		{Body: &messages.Envelope_Catalog{Catalog: &messages.Catalog{}}},
		{Body: &messages.Envelope_Readiness{Readiness: &messages.Readiness{}}},
	} {
		mild, rough := &simulation{plan: plan{requests: 1}}, &simulation{plan: plan{requests: 2}}
		for n := range 4 {
			if got := mild.spares(e); got != (n > 0) {
				t.Errorf("%T in a mild run, after %d losses: got spared %t", e.GetBody(), n, got)
			}
			if rough.spares(e) {
				t.Errorf("%T in another run, after %d losses: it is spared", e.GetBody(), n)
			}
		}
	}
}

func TestAfterHealingARoomLosesNoLateResend(t *testing.T) {
	of := func(room uint64) *messages.Envelope {
		return &messages.Envelope{Body: &messages.Envelope_Room{Room: &messages.Room{Room: room}}}
	}
	for _, healed := range []bool{false, true} {
		sim := &simulation{healed: healed, firstLossAt: map[messages.RoomID]time.Duration{}}
		for _, at := range []time.Duration{0, time.Second, 4 * time.Second, 11 * time.Second} {
			sim.now = at
			if got, want := sim.sparesRoom(of(1)), healed && at > 5*time.Second; got != want {
				t.Errorf("healed %t, %v after the first loss: got spared %t", healed, at, got)
			}
		}
		if sim.sparesRoom(of(2)) {
			t.Errorf("healed %t: the first message of another room is spared", healed)
		}
	}
}
