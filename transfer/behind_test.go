package transfer

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

// script plays commands that are separated by semicolons, and returns their trace.
func (p *player) script(commands string) string {
	for command := range strings.SplitSeq(commands, ";") {
		p.play(strings.Fields(command))
	}
	return p.output()
}

// pauses lets time pass, and returns the pauses before each line of the trace that has the text.
func (p *player) pauses(text string, d time.Duration) (pauses []time.Duration) {
	last := p.w.now
	for until := last.Add(d); p.w.now.Before(until); {
		if strings.Contains(p.script("tick 50ms"), text) {
			pauses = append(pauses, p.w.now.Sub(last))
			last = p.w.now
		}
	}
	return pauses
}

// unanswered lists scripts that each end with the first copy of a message, and the limit that waits for it.
var unanswered = []struct {
	script, message string
	limit           time.Duration
}{
	{"setup; receive d0", "send p0 Grant", 30 * time.Second},
	{"setup; receive d0 4s", "send p0 Grant", 4 * time.Second},
	{"setup; receive d0 300s", "send p0 Grant", 300 * time.Second},
	{"setup own; receive d0 300s", "send p0 Grant", 300 * time.Second},
	{"setup; receive d0; deliver; open p0", "send d0 Known", 30 * time.Second},
	{"setup; open p0; chunk p0 0 8 last; receive d0; deliver; land p0", "send d0 Done", 30 * time.Second},
	{"setup own; open p0 300s; chunk p0 0 8 last; receive d0 8s; deliver; land p0", "send d0 Done", 8 * time.Second},
	{"setup decode=2x1; open p0; chunk p0 0 8 last; receive decode; deliver; land p0; deliver Done", "send d0 Landed", time.Minute},
	{"setup; open p0; chunk p0 0 8 last; receive d0; deliver; land p0; deliver Done", "send p0 Outcome", 45 * time.Second},
	{"setup; open p0; receive d0; deliver; abort d0", "send p0 Outcome", 5 * time.Second},
	{"setup; open p0; receive d0; deliver; abort p0", "send d0 Failed", 5 * time.Second},
	{"setup; open p0; receive d0; deliver; abort p0", "send d0 Quiet", 2 * time.Second},
}

func TestAPeerThatIsAMinuteBehindGetsFewCopiesInTime(t *testing.T) {
	for _, c := range unanswered {
		p := &player{t: t}
		p.script(c.script)
		pauses := p.pauses(c.message, time.Minute)
		if copies := 1 + len(pauses); copies < 4 || copies > 12 {
			t.Errorf("%+v: got %d copies, want 4 to 12", c, copies)
		}
		var waited time.Duration
		for _, pause := range pauses {
			if waited < c.limit && pause > c.limit/4 {
				t.Errorf("%+v: got the pauses %v, want at most a quarter of the limit", c, pauses)
			}
			waited += pause
		}
	}
}

func TestPausesGrowFourfoldUnlessResendMostIsGiven(t *testing.T) {
	const ms = time.Millisecond
	for setting, want := range map[string][]time.Duration{
		"":              {200 * ms, 800 * ms, 3200 * ms, 12800 * ms, 16000 * ms, 16000 * ms},
		"resendmost=1s": {200 * ms, 800 * ms, 1000 * ms, 1000 * ms, 1000 * ms, 1000 * ms},
	} {
		p := &player{t: t}
		p.script("setup own " + setting + "; receive d0 300s")
		if got := p.pauses("Grant", time.Minute)[:len(want)]; !slices.Equal(got, want) {
			t.Errorf("%q: got %v, want %v", setting, got, want)
		}
	}
}

func TestDefaultsAreNotTakenForGivenLimits(t *testing.T) {
	l, _ := Limits{}.Resolve()
	l, _ = l.Resolve()
	if l.pauseWithin(time.Hour) != pauseMost || l.localIsGiven() {
		t.Errorf("resolved twice: got %+v, want the defaults", l)
	}
	l.ResendMost = 2 * time.Second
	l.Local = time.Second
	l, _ = l.Resolve()
	if l.pauseWithin(time.Hour) != 2*time.Second || !l.localIsGiven() {
		t.Errorf("changed after Resolve: got %+v, want the given limits", l)
	}
}

func TestAFactEndsALongPauseOnce(t *testing.T) {
	for name, fact := range map[string]func(peer messages.Engine) Event{
		"a new connection or pair": func(e messages.Engine) Event { return Suspect{Engines: []messages.Engine{e}} },
		"a message for the room":   func(e messages.Engine) Event { return Received{From: e, Body: &messages.Answer{}} },
	} {
		for _, c := range unanswered {
			if c.limit < 30*time.Second {
				continue
			}
			p := &player{t: t}
			p.script(c.script + "; tick 5s; drop")
			peer := p.engines(strings.Fields(c.message)[1])[0]
			for _, want := range []int{1, 0} {
				for _, e := range p.w.engines {
					if e != peer {
						e.step(fact(peer.id))
					}
				}
				if got := strings.Count(p.output(), c.message); got != want {
					t.Errorf("%s, %+v: got %d copies, want %d", name, c, got, want)
				}
			}
		}
	}
}

func TestANodeThatIsBehindKeepsACacheUntilTheWritingLimit(t *testing.T) {
	for _, setup := range []string{"setup", "setup nometa"} { // it reads the metadata row, or revokes
		for late, want := range map[string]string{"59s": "d0: finish complete", "60s": "d0: finish failed (expired: this node did not answer"} {
			p := &player{t: t}
			got := p.script(setup + "; open p0; chunk p0 0 8 last; receive d0; deliver; land p0; hold d0; deliver; tick " + late + "; free d0; deliver; end")
			if !strings.Contains(got, want) {
				t.Errorf("%s, %s late: want %q in\n%s", setup, late, want, got)
			}
		}
	}
}

func TestASenderWaitsWhileOtherRoomsLandAtItsNode(t *testing.T) {
	p := &player{t: t}
	p.script("setup own; open p0 300s; chunk p0 0 8 last; receive d0 300s; deliver")
	for range 15 {
		if got := p.script("tick 4s; deliver"); strings.Contains(got, "fence") || strings.Contains(got, "failed") {
			t.Fatalf("while bytes land: got\n%s", got)
		}
		p.w.landed = map[messages.Node]time.Time{p.engines("d0")[0].node: p.w.now}
	}
	p.w.landed[messages.Node{Name: "another"}] = p.w.now.Add(time.Minute)
	if got := p.pauses("p0: fence", 6*time.Second); !slices.Equal(got, []time.Duration{5 * time.Second}) {
		t.Errorf("after the last landing: got fences after %v, want one after 5s", got)
	}
	if got := p.pauses("send d0 Failed", 24*time.Second); !slices.Equal(got, []time.Duration{24 * time.Second}) {
		t.Errorf("got a failure after %v more, want one 30s after the last landing", got)
	}
}
