package engine

import (
	"strings"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/pairing"
)

// The lost server may have served another model, and its replacement may be unable to join.
func TestALossHidesTheRemedyOnlyIfTheRequestNamesThatServer(t *testing.T) {
	const remedy = "set a key"
	now := time.Unix(1000, 0)
	lost := []pairing.Loss{
		{Engine: messages.Engine{Instance: "p"}, Role: messages.Role_ROLE_PREFILL, At: now},
		{Engine: messages.Engine{Instance: "d"}, Role: messages.Role_ROLE_DECODE, At: now},
	}
	for _, tc := range []struct {
		engine, names string
		want          bool
	}{{"engine", "p", false}, {"engine", "", true}, {"engine prefill", "", true}} {
		p := &player{t: t, now: now}
		p.playAll(tc.engine + "; tick")
		p.m.config.Remedy, p.m.partners = remedy, &Partners{Lost: lost}
		expired := &messages.Outcome{Cause: &messages.Cause{Kind: messages.CauseKind_CAUSE_EXPIRED, Origin: p.m.self.String()}}
		got := p.m.explainUnpaired(&request{from: Prefill{Instance: tc.names}}, expired).GetCause().GetText()
		if !strings.Contains(got, "is lost") || strings.Contains(got, remedy) != tc.want {
			t.Errorf("%s, naming %q: got %q, want the loss, with the remedy: %t", tc.engine, tc.names, got, tc.want)
		}
	}
}

func TestWithAReadyPartnerACauseBlamesNoOtherServer(t *testing.T) {
	const remedy, mismatch = "set a key", "its model differs"
	for _, tc := range []struct {
		setup     string
		wantBlame bool
	}{{"engine prefill; fits p=p", false}, {"engine prefill", true}} {
		p := &player{t: t, now: time.Unix(1000, 0)}
		p.playAll(tc.setup + "; tick")
		p.m.config.Remedy, p.m.partners = remedy, &Partners{Pairs: []Partner{{Prefill: "p", Decode: "third", Why: mismatch}}}
		cause := &messages.Cause{Kind: messages.CauseKind_CAUSE_EXPIRED, Origin: p.m.self.String(), Text: "decode did not ask"}
		got := p.m.explainUnpaired(&request{}, &messages.Outcome{Cause: cause}).GetCause()
		blames, advises := strings.Contains(got.Text, mismatch), strings.Contains(got.Text, remedy)
		if blames != tc.wantBlame || advises != tc.wantBlame || !strings.Contains(got.Text, "third") || got.Kind != cause.Kind {
			t.Errorf("%s: got %v, want the mismatch and the remedy: %t", tc.setup, got, tc.wantBlame)
		}
	}
}

func TestARequestForAnUnreadyServerKeepsItsReason(t *testing.T) {
	p := &player{t: t, now: time.Unix(1000, 0)}
	p.playAll("engine; fits p=p; seen p=third at=host:3; tick")
	p.m.partners = &Partners{Pairs: []Partner{{Prefill: "third", Decode: "d", Why: "a rank is missing"}}}
	cause := &messages.Cause{Kind: messages.CauseKind_CAUSE_EXPIRED, Origin: p.m.self.String()}
	got := p.m.explainUnpaired(&request{from: Prefill{Address: "host:3"}}, &messages.Outcome{Cause: cause}).GetCause().GetText()
	if !strings.Contains(got, "a rank is missing") {
		t.Errorf("got %q, want the reason of the server that the request names", got)
	}
}

func TestARequestThatExpiresForALostPrefillSaysSo(t *testing.T) {
	const remedy, seenAndGone = "set a key", "engine; seen p=p at=host:1; seen p=p gone; "
	for name, tc := range map[string]struct {
		setup, names string
		isLost       bool
	}{
		"by its name":             {"engine; fits p=q; ", "from=p dp=-1", true},
		"by its address":          {seenAndGone + "fits p=q; ", "at=host:1", true},
		"without any pair":        {seenAndGone, "at=host:1", true},
		"another name":            {"engine; fits p=q; ", "from=other dp=-1", false},
		"another address":         {seenAndGone + "fits p=q; ", "at=host:2", false},
		"no name":                 {"engine; fits p=q; ", "", false},
		"the server still serves": {"engine; seen p=p at=host:1 dp=2; fits p=p dp=2; ", "from=p dp=-1", false},
	} {
		p := &player{t: t, now: time.Unix(1000, 0)}
		p.playAll(tc.setup + "receive handle=1 room=1 pages=0:0,1,2,3 " + tc.names)
		p.m.config.Remedy = remedy
		p.m.partners = &Partners{Lost: []pairing.Loss{{Engine: messages.Engine{Instance: "p"}, Role: messages.Role_ROLE_PREFILL, At: p.now, Why: "it died"}}}
		q := p.m.requests[messages.RoomID{Room: 1}]
		p.playAll("tick after=10m")
		text, class := q.outcome.GetCause().GetText(), p.m.reportOf(q).Class()
		saysLost := strings.Contains(text, "prefill instance p is lost: it died") && !strings.Contains(text, remedy)
		if want := map[bool]string{true: "peer", false: "late"}[tc.isLost]; saysLost != tc.isLost || class != want {
			t.Errorf("%s: got class %s and %q, want class %s", name, class, text, want)
		}
	}
}

func TestAConcurrentRequestForALostPrefillBlamesNoRouter(t *testing.T) {
	const setup = "engine; seen p=p at=host:1; seen p=p gone; fits p=q at=host:2; "
	for names, isLost := range map[string]bool{"at=host:1": true, "from=p dp=-1": true, "from=p dp=0": true, "at=host:3": false, "from=q dp=-1": false} {
		p := &player{t: t, now: time.Unix(1000, 0)}
		p.playAll(setup + "receive handle=1 room=1 pages=0:0,1,2,3 concurrent limit=3s then=8s " + names)
		p.m.partners = &Partners{Lost: []pairing.Loss{{Engine: messages.Engine{Instance: "p"}, Role: messages.Role_ROLE_PREFILL, At: p.now, Why: "it died"}}}
		q := p.m.requests[messages.RoomID{Room: 1}]
		p.m.now = p.now.Add(3 * time.Second)
		cause, _ := p.m.refuted(q)
		if q.room == nil {
			p.m.abort(q, cause)
		} else {
			p.m.finish(q, &Ended{Outcome: &messages.Outcome{Cause: cause}})
		}
		cause, class := q.outcome.GetCause(), p.m.reportOf(q).Class()
		saysLost := strings.Count(cause.GetText(), "prefill instance p is lost: it died") == 1
		blamesRouter := cause.GetCode() == codes.Misrouted || strings.Contains(cause.GetText(), "router")
		if saysLost != isLost || blamesRouter == isLost || (class == "peer") != isLost {
			t.Errorf("%s: got class %s and %v, want the loss: %t", names, class, cause, isLost)
		}
	}
}

// The first rank tells all prefill instances that it gives up, and the other ranks hear of that from any of them.
func TestAFailureThatAnInstanceHasOnlyHeardOfIsNotItsPairs(t *testing.T) {
	for names, want := range map[string]struct{ partner, class string }{"at=host:1": {"p", "peer"}, "at=host:3": {"", "late"}, "": {"", "late"}} {
		p := &player{t: t, now: time.Unix(1000, 0)}
		p.playAll("engine pp=1; seen p=p at=host:1; seen p=p gone; fits p=q at=host:2 receivers=2; receive handle=1 room=1 pages=0:0,1,2,3 " + names)
		p.m.partners = &Partners{Lost: []pairing.Loss{{Engine: messages.Engine{Instance: "p"}, Role: messages.Role_ROLE_PREFILL, At: p.now}}}
		q := p.m.requests[messages.RoomID{Room: 1}]
		heard := &messages.Inquired{Known: true, Failed: messages.NewCause(messages.CauseKind_CAUSE_EXPIRED, "a reason", "the first rank")}
		p.step(&FromPeer{Node: messages.Node{Name: "q"}, Body: messages.NewRoom(q.id, messages.Engine{Instance: "q"}, p.m.self, heard)})
		if r := p.m.reportOf(q); r.Partner != want.partner || r.Class() != want.class {
			t.Errorf("%q: got the pair with %q and class %q, want %v", names, r.Partner, r.Class(), want)
		}
	}
}
