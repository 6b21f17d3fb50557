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

func (p *player) playAll(commands string) {
	for command := range strings.SplitSeq(commands, ";") {
		p.play(strings.Fields(command))
	}
}

// eachOutage runs a test for each kind of address and each result of a contact. Decode has had a request at that address for the
// instance p, which lists only host:1, and has then given up the link. The command receive begins another such request.
func eachOutage(t *testing.T, others string, test func(p *player, receive string)) {
	for _, address := range []string{"host:1", "alias:1"} {
		for _, contacts := range []string{"open", "refused", "unanswered"} {
			t.Run(address+" "+contacts, func(t *testing.T) {
				receive := func(n int) string {
					return fmt.Sprintf("receive handle=%d room=%[1]d pages=0:%[1]d length=2 limit=1h at=%s contact=%[2]s;", n, address)
				}
				p := &player{t: t, now: time.Unix(1000, 0)}
				p.playAll("engine contacts=" + contacts + "; denies; fits p=p at=host:1;" + others)
				p.playAll(receive(1) + "found room=1 p=p; complete room=1; quiet room=1; run for=1s; seen p=p gone")
				outage := &messages.Cause{Kind: messages.CauseKind_CAUSE_PEER_LOST, Code: codes.Outage, Text: "an outage"}
				p.step(&pairing.PairDown{Prefill: "p", Decode: "d", Cause: outage})
				p.output = ""
				test(p, receive(2))
			})
		}
	}
}

func TestARequestByAddressFailsWhenTheWaitAfterAnOutageEnds(t *testing.T) {
	const newcomer = "fits p=q at=host:2; receive handle=3 room=3 pages=0:3 length=2 at=host:2 contact=host:2; announced room=3;"
	for name, others := range map[string]struct{ before, after string }{
		"alone":                {},
		"beside healthy ones":  {before: "fits p=q at=host:2; fits p=r at=host:3"},
		"beside an unfit one":  {after: "seen p=q at=host:2; unfit p=q;"},
		"beside a silent one":  {before: "fits p=q at=host:2; silent of=q dps=0"},
		"beside a suspect one": {before: "fits p=q at=host:2; suspect p=q"},
		"beside a new one":     {after: newcomer},
	} {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, others.before, func(p *player, receive string) {
				p.playAll(others.after + receive + "run for=5999ms silently; run for=1ms")
				const want = "tell 2: failed: the pair with prefill instance p has ended, and has not formed again: an outage"
				if !strings.Contains(p.output, want) {
					p.t.Errorf("got\n%swant %q", p.output, want)
				}
			})
		})
	}
}

func TestAnOutageFailsNoRequestThatItsServerHasLate(t *testing.T) {
	for name, tc := range map[string]struct{ before, after, instance string }{
		"the link is mended":         {before: "fits p=p at=host:1;", instance: "p"},
		"it is mended in the wait":   {after: "run for=5s; fits p=p at=host:1;", instance: "p"},
		"the server is replaced":     {before: "fits p=heir at=host:1;", instance: "heir"},
		"it is replaced in the wait": {after: "run for=5s; fits p=heir at=host:1;", instance: "heir"},
	} {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, "fits p=q at=host:2", func(p *player, receive string) {
				p.playAll(tc.before + receive + tc.after + "answers; run for=20s; found room=2 p=" + tc.instance)
				if !strings.Contains(p.output, "begin to receive room 2 from "+tc.instance) || strings.Contains(p.output, "abort") {
					p.t.Errorf("got\n%swant a room that goes on", p.output)
				}
			})
		})
	}
}

// A request without a contact address waits for its whole limit, and never has a room.
func TestARequestThatExpiresWithoutItsServerNamesTheRemedy(t *testing.T) {
	const remedy = "set a key"
	for name, tc := range map[string]struct {
		before, names string
		want          bool
	}{
		"no pair":                {"", "from=p", true},
		"a pair with another":    {"fits p=q;", "from=p", true},
		"pairs that may have it": {"fits p=q; fits p=r;", "at=alias:1", false},
	} {
		p := &player{t: t, now: time.Unix(1000, 0)}
		p.playAll("engine; denies")
		p.m.config.Remedy = remedy
		p.playAll(tc.before + "receive handle=1 room=1 pages=0:1 length=2 limit=1s " + tc.names + "; run for=2s")
		if !strings.Contains(p.output, "tell 1: failed") || strings.Contains(p.output, remedy) != tc.want {
			t.Errorf("%s: got\n%swant a failure, with the remedy: %t", name, p.output, tc.want)
		}
	}
}

// SGLang and vLLM give a contact address with each room whose prefill is unknown, and so have other warnings.
func TestDecodeWarnsOnlyIfNothingLeadsItToAPrefillInstance(t *testing.T) {
	const receive = "receive handle=1 room=1 pages=0:1 length=2 limit=1h at=host:1"
	for commands, want := range map[string]bool{
		receive + "; run for=7s":                          true,
		receive + "; run for=5s":                          false,
		receive + " contact=host:1; run for=7s":           false,
		"seen p=p at=host:2; " + receive + "; run for=7s": false,
		"run for=7s": false,
	} {
		p := &player{t: t, now: time.Unix(1000, 0)}
		p.playAll("engine contacts=open; " + commands)
		if got := strings.Contains(p.output, "no prefill instance is known"); got != want {
			t.Errorf("%s: got a warning: %t, want %t", commands, got, want)
		}
	}
}
