package pairing

import (
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

// busyPair returns two nodes whose link is up, and stays needed.
func busyPair(t *testing.T, onDemand string) (w *harness, p, d *node) {
	w = newHarness()
	script(t, w, "on-demand %s; idle-after 1h; start p 1; start d 1; meet p d; attach p prefill P 0 of 1 #11; attach d decode D 0 of 1 #21", onDemand)
	script(t, w, "run 1s; say d p; run 1s; trace link")
	return w, w.nodes["p"], w.nodes["d"]
}

// outage runs until both nodes are up in a later generation than now. It returns how long that took after end, and the trace.
func outage(t *testing.T, w *harness, p, d *node, end func()) (time.Duration, string) {
	t.Helper()
	old, began := p.up[d.id], w.now
	w.log.Reset()
	for end(); p.up[d.id].Number <= old.Number || p.up[d.id] != d.up[p.id]; w.run(time.Millisecond) {
		if w.bad != "" || w.now.Sub(began) > time.Minute {
			t.Fatalf("the link does not come back: %s\n%s", w.bad, &w.log)
		}
	}
	return w.now.Sub(began), w.log.String()
}

func TestOnlyFailuresMakeALinkBackOff(t *testing.T) {
	for _, onDemand := range []string{"on", "off"} {
		for kind, name := range map[FenceKind]string{FenceFailure: "failure", FenceCleanup: "cleanup", FenceRenewal: "renewal"} {
			for _, askers := range []string{"p", "d", "p d"} {
				w, p, d := busyPair(t, onDemand)
				var longest time.Duration
				for range 12 {
					took, trace := outage(t, w, p, d, func() {
						for _, asker := range strings.Fields(askers) {
							w.nodes[asker].step(map[string]messages.Node{"p": d.id, "d": p.id}[asker], FenceWanted{Kind: kind})
						}
					})
					if longest = max(longest, took); strings.Contains(trace, "down") != (kind != FenceRenewal) {
						t.Errorf("%s by %s: want Down unless it is a renewal, got\n%s", name, askers, trace)
					}
					w.run(2 * time.Second)
				}
				if kind == FenceFailure && longest < 2*time.Second || kind != FenceFailure && longest > 100*time.Millisecond {
					t.Errorf("%s by %s, on demand %s: the longest outage took %v", name, askers, onDemand, longest)
				}
			}
		}
	}
}

func TestFailuresBackOffAlthoughRenewalsComeBetween(t *testing.T) {
	w, p, d := busyPair(t, "on")
	var took time.Duration
	for range 8 {
		outage(t, w, p, d, func() { p.step(d.id, FenceWanted{Kind: FenceRenewal}) })
		took, _ = outage(t, w, p, d, func() { p.step(d.id, Disconnected{Generation: p.up[d.id]}) })
	}
	if took < 2*time.Second {
		t.Errorf("the eighth failure was followed by a redial after %v", took)
	}
}

// A peer may answer the request like any ping, and then see a broken session.
func TestARenewalDoesNotDependOnThePeer(t *testing.T) {
	for peer, want := range map[string]time.Duration{"unwilling": 50 * time.Millisecond, "deaf": 600 * time.Millisecond} {
		w, p, d := busyPair(t, "on")
		for range 12 {
			took, trace := outage(t, w, p, d, func() {
				w.hold[[2]string{"p", "d"}] = true
				p.step(d.id, FenceWanted{Kind: FenceRenewal})
				if len(w.held) != 1 || !w.held[0].e.GetPing().GetRenew() {
					t.Fatalf("got %v, want one request", w.held)
				}
				if w.held[0].e.GetPing().Renew = false; peer == "deaf" {
					w.held = nil
				}
				if err := w.release("p", "d", nil); err != nil {
					t.Fatal(err)
				}
			})
			if took > want {
				t.Fatalf("%s peer: the renewal took %v, want at most %v\n%s", peer, took, want, trace)
			}
			w.run(2 * time.Second)
		}
	}
}
