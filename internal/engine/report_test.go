package engine

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

func at(ms int) time.Time { return time.Unix(1000, 0).Add(time.Duration(ms) * time.Millisecond) }

// Steps may be missing, in any order, and even before the call or after the result.
func TestStagesAddUpToTheWhole(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		r := Report{Prefill: chance.IntN(2) == 0, Times: Times{Called: at(10)}}
		for _, step := range []*time.Time{&r.Placed, &r.Computed, &r.Met, &r.Moving, &r.Landed} {
			if chance.IntN(4) > 0 {
				*step = at(chance.IntN(100))
			}
		}
		end := at(100)
		if chance.IntN(3) > 0 {
			end = at(10 + chance.IntN(90))
			r.Ended, r.Outcome = end, &messages.Outcome{Complete: chance.IntN(2) == 0}
		}
		took, last := r.Split(at(100))
		var sum time.Duration
		for s := range Stages {
			if sum += took[s]; took[s] < 0 || took[s] > 0 && (s > last || !r.Has(s)) {
				t.Fatalf("%+v: stage %s took %v, and the last is %s", r, s, took[s], last)
			}
		}
		if sum != end.Sub(r.Called) {
			t.Fatalf("%+v: the stages take %v, the room %v", r, sum, end.Sub(r.Called))
		}
	}
}

// A new kind of cause must get a class, or it would be reported to operators as a bug.
func TestOnlyProtocolViolationsAreClassedAsBugs(t *testing.T) {
	bugs := map[string]bool{"unspecified": true, "bad-chunk": true, "actor-died": true, "meta-mismatch": true, "protocol": true}
	for number := range messages.CauseKind_name {
		kind := messages.CauseKind(number)
		r := Report{Outcome: &messages.Outcome{Cause: &messages.Cause{Kind: kind}}}
		if (r.Class() == "bug") != bugs[kind.Name()] {
			t.Errorf("%s has the class %q", kind.Name(), r.Class())
		}
	}
}

// checkInspection runs after every step of every scenario, because an operator may look at any moment.
func (p *player) checkInspection() {
	in := p.m.Inspect(Selection{Limit: RoomsMost, Match: func(messages.RoomID, Label, Holder) bool { return true }})
	if in.PagesQuarantined > in.PagesHeld || in.PagesHeld > in.PagesTotal {
		p.t.Errorf("%d pages are quarantined and %d held, of %d", in.PagesQuarantined, in.PagesHeld, in.PagesTotal)
	}
	for _, l := range in.Requests {
		if _, stage := l.Split(p.now); l.Running && p.m.requests[l.Room] == nil && stage != StageQueue {
			p.t.Errorf("room %s is in stage %s before its request has come", l.Room, stage)
		}
		if !l.Running && l.WaitsFor == "" || l.Holder != "" && l.Placed.Before(l.Called) {
			p.t.Errorf("room %s is not running but has no WaitsFor, or has Placed before Called: %+v", l.Room, l)
		}
	}
}

func TestAGrantWithoutARequestIsInStageQueue(t *testing.T) {
	for _, engine := range []string{"engine prefill", "engine pooled prefill"} {
		p := &player{t: t, now: at(0)}
		for _, command := range []string{engine, "fits p=p d=d", "grant room=1 d=d"} {
			p.play(strings.Fields(command)) // calls checkInspection
		}
		if rooms := p.m.Inspect(Selection{}).Rooms; rooms != 1 {
			t.Errorf("%s: got %d rooms, want 1", engine, rooms)
		}
	}
}
