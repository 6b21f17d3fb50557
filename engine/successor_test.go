package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/pairing"
)

// afterLoss returns a decode engine that has lost the instance p at host:1, while q still serves. code is that of the loss.
func afterLoss(t *testing.T, contacts, code string) *player {
	p := &player{t: t, now: time.Unix(1000, 0)}
	p.playAll("engine contacts=" + contacts + "; denies; fits p=p at=host:1; fits p=q at=host:2")
	p.lose("p", code)
	return p
}

func (p *player) lose(instance, code string) {
	p.playAll("run for=1s; seen gone p=" + instance)
	cause := &messages.Cause{Kind: messages.CauseKind_CAUSE_PEER_LOST, Code: code, Text: "it has left"}
	p.step(&pairing.PairDown{Prefill: instance, Decode: "d", Cause: cause})
	p.playAll("run for=1s")
	p.output = ""
}

// receiveFromP returns the command for a request that names p, with the limits of vLLM's plug-in. order is concurrent or opened.
func receiveFromP(room int, order string) string {
	return fmt.Sprintf("receive handle=%d room=%[1]d pages=0:%[1]d length=2 limit=120s then=480s from=p contact=host:1 %s;", room, order)
}

// wantFailure checks that the request with handle 1, which has just begun, fails after exactly so long.
func (p *player) wantFailure(after time.Duration, text string) {
	p.t.Helper()
	if after > 0 {
		p.playAll(fmt.Sprint("run for=", after-time.Millisecond))
		if strings.Contains(p.output, "tell 1: failed") {
			p.t.Fatalf("got\n%swant no failure before %v", p.output, after)
		}
		p.playAll("run for=1ms")
	}
	if want := "tell 1: failed: " + text; !strings.Contains(p.output, want) {
		p.t.Errorf("got\n%swant %q after %v", p.output, want, after)
	}
}

func (p *player) wantRoom(room int, instance string) {
	p.t.Helper()
	if !strings.Contains(p.output, fmt.Sprintf("begin to receive room %d from %s", room, instance)) || strings.Contains(p.output, "failed") {
		p.t.Errorf("got\n%swant room %d from %s, and no failure", p.output, room, instance)
	}
}

func TestASuccessorServesUnderTheNameOfALostInstance(t *testing.T) {
	const starts = "fits p=heir at=host:1;"
	for name, tc := range map[string]struct{ contacts, before, after string }{
		"it is paired already":      {contacts: "open", before: starts},
		"the request reveals it":    {contacts: "open", after: "run for=2s;" + starts},
		"decode may not dial there": {contacts: "refused", before: starts},
	} {
		for _, code := range []string{"", codes.Outage} {
			t.Run(name+" "+code, func(t *testing.T) {
				p := afterLoss(t, tc.contacts, code)
				p.playAll(tc.before + receiveFromP(1, "concurrent") + tc.after + "run for=2s; found room=1 p=heir; announced room=1")
				p.wantRoom(1, "heir")
				// A known successor may take longer than a meeting.
				p.playAll(receiveFromP(2, "concurrent") + "run for=20s; found room=2 p=heir")
				p.wantRoom(2, "heir")
			})
		}
	}
}

func TestANameOutlivesSeveralRestarts(t *testing.T) {
	p := afterLoss(t, "open", "")
	for i, heir := range []string{"second", "third", "fourth"} {
		p.playAll(fmt.Sprintf("fits p=%s at=host:1; %s run for=1s; found room=%d p=%[1]s; complete room=%[3]d; quiet room=%[3]d", heir, receiveFromP(i+2, "concurrent"), i+2))
		p.wantRoom(i+2, heir)
		p.lose(heir, "")
	}
	p.playAll(receiveFromP(1, "concurrent"))
	p.wantFailure(meetWait, "prefill instance fourth is gone, and is not back at host:1")
}

func TestASuccessorHearsOfRequestsThatHaveNoPagesAtDecode(t *testing.T) {
	for _, call := range []string{"expect", "abort"} {
		p := afterLoss(t, "open", "")
		p.playAll("fits p=heir at=host:1 silently;" + call + " room=1 from=p contact=host:1")
		if !strings.Contains(p.output, "heir") {
			t.Errorf("%s: got\n%swant a message to heir", call, p.output)
		}
	}
}

// Only a concurrent request can be at another instance, so only it waits for their answers.
func TestARequestForALostInstanceWithoutSuccessorFailsSoon(t *testing.T) {
	for name, tc := range map[string]struct {
		contacts, before   string
		concurrent, opened time.Duration
	}{
		"the port is closed":         {contacts: "closed", concurrent: routerSkew},
		"no node answers":            {contacts: "unanswered", concurrent: routerSkew},
		"the name is not found":      {contacts: "failed-lookup", concurrent: routerSkew},
		"decode may not dial there":  {contacts: "refused", concurrent: routerSkew},
		"the node has no server":     {contacts: "open", concurrent: meetWait, opened: meetWait},
		"the successor does not fit": {contacts: "open", before: "seen p=heir at=host:1; unfit p=heir;", concurrent: meetWait, opened: meetWait},
		"a newer instance lacks it":  {contacts: "refused", before: "fits p=new at=host:3;", concurrent: meetWait},
	} {
		for order, after := range map[string]time.Duration{"concurrent": tc.concurrent, "opened": tc.opened} {
			t.Run(name+" "+order, func(t *testing.T) {
				p := afterLoss(t, tc.contacts, "")
				p.playAll(tc.before + receiveFromP(1, order))
				p.wantFailure(after, "prefill instance p is gone, and is not back at host:1")
			})
		}
	}
}

func TestARequestByNameFailsSoonAfterAnOutage(t *testing.T) {
	for contacts, after := range map[string]time.Duration{"unanswered": 0, "refused": 0, "open": meetWait} {
		t.Run(contacts, func(t *testing.T) {
			p := afterLoss(t, contacts, codes.Outage)
			p.playAll(receiveFromP(1, "concurrent"))
			p.wantFailure(after, "the pair with prefill instance p has ended, and has not formed again")
		})
	}
}

func TestNoOtherInstanceServesUnderAName(t *testing.T) {
	for name, commands := range map[string]string{
		"the named one has answered the router": receiveFromP(1, "opened"),
		"the named one is back":                 "seen p=p at=host:1;" + receiveFromP(1, "concurrent"),
		"the name was never known":              strings.Replace(receiveFromP(1, "concurrent"), "from=p", "from=other", 1),
		"the request has no contact address":    strings.Replace(receiveFromP(1, "concurrent"), "contact=host:1", "", 1),
	} {
		p := afterLoss(t, "open", "")
		p.playAll("fits p=heir at=host:1;" + commands + "run for=1s; found room=1 p=heir")
		if strings.Contains(p.output, "begin to receive room 1 from heir") {
			t.Errorf("%s: got\n%swant no room with heir", name, p.output)
		}
	}
}

// Its own name is no alias, so the request ends as if the instance had never been lost.
func TestARequestForAnInstanceThatReturnsUnderItsNameHasTheTrueCause(t *testing.T) {
	returned := func(t *testing.T) *player {
		p := afterLoss(t, "open", "")
		p.playAll(receiveFromP(1, "concurrent") + "run for=1s; seen p=p at=host:1")
		return p
	}
	t.Run("it does not fit", func(t *testing.T) {
		p := returned(t)
		p.playAll("unfit p=p")
		if want := "give room 1 abort: " + aReason.Text; !strings.Contains(p.output, want) {
			t.Errorf("got\n%swant %q", p.output, want)
		}
	})
	t.Run("it never pairs", func(t *testing.T) {
		p := returned(t)
		p.playAll(fmt.Sprintf("run for=%v", meetWait-time.Second))
		if want := "give room 1 abort: the pair with prefill instance p has ended"; !strings.Contains(p.output, want) {
			t.Errorf("got\n%swant %q", p.output, want)
		}
	})
}
