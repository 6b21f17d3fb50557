package pairing

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

// script runs scenario commands, separated by semicolons, and returns their trace.
func script(t *testing.T, w *harness, format string, args ...any) string {
	t.Helper()
	trace := playIn(t, w, "> "+strings.ReplaceAll(fmt.Sprintf(format, args...), "; ", "\n> "))
	if w.bad != "" {
		t.Fatal(w.bad)
	}
	return trace
}

const idlePair = "on-demand on; idle-after 1s; start p 1; start d 1; meet p d; attach p prefill P 0 of 1 #11; attach d decode D 0 of 1 #21; run 5s"

// startMany starts nodes with one engine each, and introduces all nodes to each other.
func startMany(t *testing.T, w *harness, role string, count int) {
	for i := range count {
		script(t, w, "on-demand on; start %[1]s%[2]d 1; attach %[1]s%[2]d %[1]s %[1]s%[2]d 0 of 1 #1", role, i)
	}
	script(t, w, "meet %s", strings.Join(w.order, " "))
}

func TestARoomMayBeginAtAnyMomentWhileALinkGoesIdle(t *testing.T) {
	for _, way := range []string{"p d", "d p"} {
		woke := map[bool]int{}
		for at := 1490 * time.Millisecond; at < 1520*time.Millisecond; at += 500 * time.Microsecond {
			w := newHarness()
			script(t, w, idlePair+"; say d p; run 100ms")
			trace := script(t, w, "trace link directory; run %v; say %s; run 15ms; show", at-100*time.Millisecond, way)
			if strings.Count(trace, "#1: up\n") != 2 || !strings.Contains(trace, "deliver") || strings.Contains(trace, "down") || strings.Contains(trace, "waiting") {
				t.Fatalf("a message after %v: want it delivered, both ends up and no failure, got\n%s", at, trace)
			}
			woke[strings.Contains(trace, "idle")]++
		}
		if len(woke) != 2 {
			t.Errorf("want messages both before and after the link goes idle: %v", woke)
		}
	}
}

// A recall is repeated and answered only while its link is up. A stopped engine may delay the answer for long.
func TestRecallsKeepALinkUpAfterItsLastRoom(t *testing.T) {
	w := newHarness()
	script(t, w, idlePair+"; say p d; run 100ms; trace link")
	for range 10 {
		w.nodes["p"].step(w.nodes["d"].id, Submit{Body: &messages.Ring{Body: &messages.Ring_Recall{Recall: &messages.RingRecall{}}}})
		if got := script(t, w, "run 500ms; show"); strings.Count(got, "#1: up\n") != 2 || strings.Contains(got, "idle") {
			t.Fatalf("during the recalls: want both ends up, got\n%s", got)
		}
	}
	if got := script(t, w, "run 5s; show"); strings.Count(got, "#1: idle\n") != 2 {
		t.Errorf("after the recalls: want both ends idle, got\n%s", got)
	}
}

func TestAPeerThatDiesDuringAWakeUpBecomesSuspectInTime(t *testing.T) {
	for _, nodes := range [][3]string{{"p", "d", "p"}, {"p", "d", "d"}, {"d", "p", "p"}, {"d", "p", "d"}} {
		for at := time.Duration(0); at < 6*time.Millisecond; at += time.Millisecond {
			w := newHarness()
			trace := script(t, w, idlePair+"; mute on; trace link; say %s %s; run %v; crash %s; run 2510ms", nodes[0], nodes[1], at, nodes[2])
			if !strings.Contains(trace, "suspect "+nodes[2]+"#1: true") {
				t.Errorf("%v, crash after %v: the peer is not suspect:\n%s", nodes, at, trace)
			}
		}
	}
}

func TestALinkWhoseTicksAreLateDoesNotSuspectItsPeer(t *testing.T) {
	for late, want := range map[time.Duration]bool{0: true, 200 * time.Millisecond: true, 300 * time.Millisecond: false} {
		w := newHarness()
		script(t, w, "start a 1; start b 1; meet a b; run 20ms")
		l := w.nodes["a"].links[w.nodes["b"].id]
		for range 10 {
			l.Step(l.Deadline().Add(late), Tick{})
		}
		if l.suspect != want {
			t.Errorf("ticks are %v late: suspect is %v, want %v", late, l.suspect, want)
		}
	}
}

func TestHandshakesAreBoundedAndEachCatalogIsSentOnce(t *testing.T) {
	const peers = 40
	w := newHarness()
	startMany(t, w, "prefill", peers)
	startMany(t, w, "decode", 1)
	d, peak, trace := w.nodes["decode0"], 0, ""
	for range 300 {
		trace += script(t, w, "trace wire; run 1ms")
		busy := 0
		for _, l := range d.links {
			if l.phase != idle && l.phase != up {
				busy++
			}
		}
		peak = max(peak, busy)
	}
	if most := 2 * d.dir.c.Limits.Handshakes; peak > most || len(d.ready) != peers {
		t.Errorf("got %d handshakes at a time and %d pairs, want at most %d and %d", peak, len(d.ready), most, peers)
	}
	if got := strings.Count(trace, ": 1 engines"); got != 2*peers {
		t.Errorf("got %d catalogs, want %d", got, 2*peers)
	}
}

func TestUnresponsiveNodesDelayOthersOnlyUntilTheirPermitsExpire(t *testing.T) {
	w := newHarness()
	w.limits.Handshakes = 1
	startMany(t, w, "prefill", 1)
	startMany(t, w, "decode", 1)
	script(t, w, "crash prefill0; run 1ms")
	script(t, w, "start p 1; attach p prefill P 0 of 1 #1; start dead 1; attach dead decode X 0 of 1 #1; meet p dead; crash dead; run 1ms")
	if script(t, w, "meet p decode0; run 100ms"); w.nodes["p"].ready["P+decode0"] {
		t.Fatal("paired while each node's only outbound permit was taken")
	}
	if script(t, w, "run 100ms"); !w.nodes["p"].ready["P+decode0"] {
		t.Error("not paired after the permits have expired")
	}
}

func TestSlowPeersCauseNoRepeatedCatalogs(t *testing.T) {
	const peers = 12
	w := newHarness()
	w.latency = 200 * time.Millisecond // a round trip takes three times the first resend delay
	startMany(t, w, "prefill", peers)
	startMany(t, w, "decode", 1)
	if got := strings.Count(script(t, w, "trace wire; run 30s"), ": 1 engines"); got != 2*peers {
		t.Errorf("got %d catalogs, want %d", got, 2*peers)
	}
}

func TestAWakeUpSurvivesTheLossOfAnyOneEnvelope(t *testing.T) {
	for _, way := range []string{"p d", "d p"} {
		for _, cut := range []string{"p d", "d p"} {
			for at := time.Duration(0); at < 4*time.Millisecond; at += time.Millisecond {
				w := newHarness()
				script(t, w, idlePair+"; say %s; run %v; cut %s; run 1ms; heal %[3]s", way, at, cut)
				for range 8 { // traffic of rooms makes the regular pings unnecessary
					script(t, w, "say p d; say d p; run 100ms")
				}
				if got := script(t, w, "show"); strings.Count(got, "#1: up\n") != 2 {
					t.Errorf("woken by %q, %q cut after %v: want both ends up, got\n%s", way, cut, at, got)
				}
			}
		}
	}
}

func TestWaitingForGossipDoesNotSlowLaterResends(t *testing.T) {
	w := newHarness()
	script(t, w, "on-demand on; start p 1; start d 1; attach p prefill P 0 of 1 #11; attach d decode D 0 of 1 #21")
	w.meet(w.nodes["p"], w.nodes["d"])
	script(t, w, "run 1500ms; meet p d; run 5s; cut p d; attach p prefill Q 0 of 1 #12; run 1ms; heal p d; run 300ms")
	if !w.nodes["d"].ready["Q+D"] {
		t.Error("a lost catalog was not resent within ResendMin")
	}
}

func TestASlowPeerCausesNoOutageWhileNoRoomNeedsTheLink(t *testing.T) {
	for _, way := range []string{"p d", "d p"} {
		for at := time.Duration(0); at < 6*time.Millisecond; at += time.Millisecond {
			for _, delay := range []string{"1s", "3s", "7s"} {
				w := newHarness()
				trace := script(t, w, strings.TrimSuffix(idlePair, "5s")+"%v; trace link; hold %s; run %s; release %[2]s; run 20s; show", at, way, delay)
				if strings.Contains(trace, ": down ") || strings.Count(trace, "#1: idle\n") != 2 || strings.Count(trace, ": ready\n") != 2 {
					t.Fatalf("%q delayed by %s after %v: want an idle, ready pair and no outage, got\n%s", way, delay, at, trace)
				}
			}
		}
	}
}

func TestAnAcknowledgementFromBeforeALossDoesNotCount(t *testing.T) {
	w := newHarness()
	script(t, w, idlePair)
	p, d := w.nodes["p"], w.nodes["d"]
	record := p.dir.remotes[d.id]
	d.stepDirectory(LinkLost{Node: p.id})
	// p's catalog (in its Have field) and p's CatalogAck both acknowledge a catalog that d sent before it
	// forgot p.
	p.dir.out = nil
	p.dir.sendCatalog(record)
	p.dir.ackCatalog(record)
	for _, e := range p.dir.out {
		d.deliver(p.id, e.(SendTo).Body)
	}
	if script(t, w, "run 1ms; say d p; run 10s"); !d.ready["P+D"] {
		t.Errorf("want the pair ready, got\n%s", script(t, w, "show d"))
	}
}

// A node drops the hellos of a peer that gossip has not named to it yet.
func TestNodesPairAtOnceWhenTheSecondLearnsOfTheFirst(t *testing.T) {
	for _, first := range [][2]string{{"p", "d"}, {"d", "p"}} {
		for late := time.Second; late < 10*time.Second; late += 700 * time.Millisecond {
			w := newHarness()
			script(t, w, "start p 1; start d 1; attach p prefill P 0 of 1 #11; attach d decode D 0 of 1 #21")
			w.meet(w.nodes[first[0]], w.nodes[first[1]])
			script(t, w, "run %v; meet p d; run 20ms", late)
			if !w.nodes["p"].ready["P+D"] {
				t.Errorf("%s learns of %s %v later: not paired after 20ms", first[1], first[0], late)
			}
		}
	}
}
