package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/pairing"
)

func at(ms int) time.Time { return time.Unix(1000, 0).Add(time.Duration(ms) * time.Millisecond) }

// Steps may be missing, in any order, and even before the call or after the result.
func TestStagesAddUpToTheWhole(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		r := Report{Prefill: chance.IntN(2) == 0, Times: Times{Called: at(10), Stalled: time.Duration(chance.IntN(50)) * time.Millisecond}}
		for _, step := range []*time.Time{&r.Placed, &r.Begun, &r.FirstChunk, &r.Computed, &r.LastChunk, &r.Met, &r.Moving, &r.Landed} {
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
			if sum += took[s]; took[s] < 0 || took[s] > 0 && (!slices.Contains(r.Through(last), s) || !r.Has(s)) {
				t.Fatalf("%+v: stage %s took %v, and the last is %s", r, s, took[s], last)
			}
		}
		if sum != end.Sub(r.Called) {
			t.Fatalf("%+v: the stages take %v, the room %v", r, sum, end.Sub(r.Called))
		}
	}
}

func TestAStageIsNamedAfterWhatItWaitedFor(t *testing.T) {
	// The steps are in milliseconds after the call: placed, begun, first chunk, computed, met, moving, landed and ended. -1 is none.
	for _, c := range []struct {
		name    string
		prefill bool
		steps   [8]int
		want    string
	}{
		{"SGLang's decode is full", true, [8]int{0, 13401, 13500, 13700, 13400, 13500, 13704, 13705}, "peer 13400 queue 1 compute 299 transfer 4 commit 1"},
		{"the same, and the start is not told", true, [8]int{0, -1, 13500, 13700, 13400, 13500, 13704, 13705}, "queue 0 peer 13400 compute 300 transfer 4 commit 1"},
		{"SGLang's prefill is full", true, [8]int{0, 9000, 9100, 9300, 2, 9100, 9304, 9305}, "peer 2 queue 8998 compute 300 transfer 4 commit 1"},
		{"a slow link", true, [8]int{0, 3, 900, 4200, 2, 900, 7899, 7900}, "peer 2 queue 1 compute 4197 transfer 3699 commit 1"},
		{"vLLM's prefill is full", true, [8]int{29000, 29000, 33500, 33500, 33530, 33530, 33539, 33540}, "queue 29000 compute 4500 peer 30 transfer 9 commit 1"},
		{"a grant while vLLM computes", true, [8]int{0, 5, 900, 900, 400, 900, 909, 910}, "queue 5 compute 895 peer 0 transfer 9 commit 1"},
		{"decode has not come yet", true, [8]int{0, -1, -1, -1, -1, -1, -1, -1}, "queue 0 peer 50000"},
		{"vLLM still computes", true, [8]int{7, 7, -1, -1, -1, -1, -1, -1}, "queue 7 compute 49993"},
		{"a fast link", false, [8]int{0, -1, -1, 4700, 2, 2400, 4708, 4709}, "queue 0 peer 2 first_byte 2398 compute 2300 transfer 8 commit 1"},
		{"one chunk on a slow link", false, [8]int{0, -1, -1, 500, 2, 4000, 4000, 4001}, "queue 0 peer 2 first_byte 498 compute 0 transfer 3500 commit 1"},
		{"no word of the last chunk", false, [8]int{0, -1, -1, -1, 2, 2400, 4708, 4709}, "queue 0 peer 2 first_byte 2398 compute 0 transfer 2308 commit 1"},
	} {
		r := Report{Prefill: c.prefill, Times: Times{Called: at(0)}}
		computed := map[bool]*time.Time{true: &r.Computed, false: &r.LastChunk}[c.prefill]
		for i, step := range []*time.Time{&r.Placed, &r.Begun, &r.FirstChunk, computed, &r.Met, &r.Moving, &r.Landed, &r.Ended} {
			if c.steps[i] >= 0 {
				*step = at(c.steps[i])
			}
		}
		took, last := r.Split(at(50_000))
		var got []string
		for _, s := range r.Through(last) {
			got = append(got, fmt.Sprint(s, " ", took[s].Milliseconds()))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %v, want %s", c.name, got, c.want)
		}
	}
}

func TestARequestIsFoundByTheIDThatItsClientGot(t *testing.T) {
	for n := range 400 {
		for _, filler := range []string{"a", "ä", "\t"} {
			id := func(unique string) string {
				return "cmpl-" + strings.Repeat(filler, n) + "_" + strings.Repeat(unique, 32)
			}
			for _, suffix := range []string{"", "-0-8f14e45f"} { // vLLM's
				l := NewLabel(id("1")+suffix, "")
				if !l.Names(id("1")) || !l.Names("11111111") || l.Names(id("2")) || len(l.RequestID) > labelBytesMost {
					t.Fatalf("%d of %q, and %q: the label is %q", n, filler, suffix, l.RequestID)
				}
			}
		}
	}
}

func TestACodeMayChangeTheClass(t *testing.T) {
	for want, cause := range map[string]*messages.Cause{
		"network":   {Kind: messages.CauseKind_CAUSE_PEER_LOST, Code: "outage"},
		ClassCaller: {Kind: messages.CauseKind_CAUSE_PROTOCOL, Code: "client-error"},
	} {
		if got := (&Report{Outcome: &messages.Outcome{Cause: cause}}).Class(); got != want {
			t.Errorf("%v: got the class %q, want %q", cause, got, want)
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

func TestAWaitThatExpiresWithoutALinkHasTheClassNetwork(t *testing.T) {
	suspect := func(node string, is bool) Event {
		return &pairing.LinkSuspect{Node: messages.Node{Name: node}, Suspect: is}
	}
	waits := &PairWaiting{Prefill: "p", Decode: "d"}
	for name, c := range map[string]struct {
		engine, call string
		events       []Event
		want         string
	}{
		"links work":                {"engine", "receive from=p pages=0:0,1,2,3", nil, "late"},
		"its link is suspect":       {"engine", "receive from=p pages=0:0,1,2,3", []Event{suspect("p", true)}, "network"},
		"its link has recovered":    {"engine", "receive from=p pages=0:0,1,2,3", []Event{suspect("p", true), suspect("p", false)}, "late"},
		"its pair waits":            {"engine", "receive from=p pages=0:0,1,2,3", []Event{waits}, "network"},
		"another link is suspect":   {"engine", "receive from=p pages=0:0,1,2,3", []Event{suspect("q", true)}, "late"},
		"one candidate is suspect":  {"engine", "receive pages=0:0,1,2,3", []Event{suspect("q", true)}, "late"},
		"all candidates are":        {"engine", "receive pages=0:0,1,2,3", []Event{suspect("p", true), suspect("q", true)}, "network"},
		"prefill has had no grant":  {"engine prefill", "open", []Event{suspect("d", true)}, "network"},
		"a pooled engine's request": {"engine pooled", "receive", []Event{suspect("p", true)}, "network"},
	} {
		p := &player{t: t, now: at(0)}
		for _, command := range []string{c.engine, "fits p=p", "fits p=q", c.call + " handle=1 room=1"} {
			p.play(strings.Fields(command))
		}
		for _, ev := range c.events {
			p.step(ev)
		}
		r := p.m.reportOf(p.m.requests[messages.RoomID{Room: 1}])
		r.Ended, r.Outcome = at(1), &messages.Outcome{Cause: p.m.cause(messages.CauseKind_CAUSE_EXPIRED, "too late")}
		if got := r.Class(); got != c.want {
			t.Errorf("%s: got the class %s, want %s", name, got, c.want)
		}
	}
}

func TestARoomCountsForTheLostInstanceThatItNames(t *testing.T) {
	p := afterLoss(t, "open", "")
	for from, want := range map[Prefill]string{
		{Instance: "p"}: "p", {Address: "host:1"}: "p", {Address: "p"}: "p", {Address: "host:2"}: "q",
		{Instance: "invented"}: "", {Address: "host:3"}: "", {Instance: "host:1"}: "", {}: "",
	} {
		if got := p.m.partnerOf(&request{from: from}); got != want {
			t.Errorf("%+v: got %q, want %q", from, got, want)
		}
	}
}
