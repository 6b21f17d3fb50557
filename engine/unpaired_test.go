package engine

import (
	"strings"
	"testing"
	"time"

	"kvferry/messages"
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
