package pairing

import (
	"slices"
	"strings"
	"testing"

	"kvferry/messages"
)

// The host is a node that has started after the loss. The peer has seen d and e run, and d die.
func TestALossOutlivesItsWitnesses(t *testing.T) {
	for steps, want := range map[string]string{
		"lists c#1 e, hear":                                    "d/tp0",
		"lists c#1 e, hear, hear":                              "d/tp0",
		"hear, lists c#1 e":                                    "d/tp0",
		"prefill, lists c#1 e, hear, tells c#1 e":              "d/tp0",
		"lists c#1 e, hear, gone c#1, lists x#1 e2":            "d/tp0",
		"lists c#1 e, hear, lists x#1 e2, gone c#1":            "d/tp0",
		"hear, start e2":                                       "d/tp0", // it restarts e, which it has never seen
		"lists c#1 e, hear, start pod:other":                   "d/tp0",
		"lists c#1 e, wait 20m, hear, wait 9m":                 "d/tp0",
		"lists c#1 e, wait 20m, hear, wait 10m":                "",
		"lists c#1 e, hear, lists x#1 pod":                     "",
		"lists c#1 e, hear, start pod":                         "",
		"lists c#1 e, start pod, hear":                         "",
		"lists c#1 e, hear, lists x#1 d":                       "",
		"lists x#1 d, hear":                                    "",
		"lists c#1 e, hear, lists x#1 pod, wait 5m, gone c#1":  "",
		"lists c#1 e, hear, dismiss, hear":                     "",
		"start e, hear, dismiss, kill e, start pod, wait 1s":   "",
		"lists c#1 e, hear, dismiss, start d, kill d, wait 1s": "d/tp0",
	} {
		seen := newWitnesses(t)
		for _, step := range []string{"start d", "start e", "kill d"} {
			seen.do(step)
		}
		losses := seen.peer.Losses(seen.now)
		w := newWitnesses(t)
		w.held, w.starts = true, 10
		for step := range strings.SplitSeq(steps, ", ") {
			switch step {
			case "hear":
				w.atHost(LossesHeard{losses})
			case "dismiss":
				w.atHost(Dismiss{[]messages.Engine{losses[0].Engine}})
			default:
				w.do(step)
			}
		}
		if got := w.lost(w.host); got != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}

func TestWhichEndsAreExcused(t *testing.T) {
	for steps, want := range map[string]bool{
		"start d": false, "start d, kill d": false, "start d, detach d": false, "start d, node-dies": false, "start d, kill d, start pod": false,
		"start d, stop d": true, "start d, goodbye d, node-dies": true, "start d, kill d, dismiss": true,
		"start d, stop d, wait 30m": false, "start d, kill d, start pod, wait 4m": true,
	} {
		w := newWitnesses(t)
		for step := range strings.SplitSeq(steps, ", ") {
			if step == "dismiss" {
				w.atPeer(Dismiss{[]messages.Engine{w.engines["d"]}})
			} else {
				w.do(step)
			}
		}
		later := w.engines["d"]
		later.Incarnation++
		excused := w.peer.Excused(w.now, []Loss{{Engine: w.engines["d"]}, {Engine: later}})
		if slices.Contains(excused, w.engines["d"]) != want || slices.Contains(excused, later) {
			t.Errorf("%s: got %v, want d to be excused: %v", steps, excused, want)
		}
	}
}

// The host hears every loss as soon as the peer has it, and knows the servers only by gossip.
func TestANodeThatHearsLossesAgreesWithTheirWitness(t *testing.T) {
	for _, steps := range []string{
		"start d, start e, start f, kill d, kill e, start x, start y",
		"start d, start e, kill d, kill e, start x, start y, kill x, start z",
		"start d, start e, start a:other, start b:other, kill d, start x",
		"start d, start e, start a:other, kill d, kill a:other, start x, start b:other",
		"start d, start e, kill d, stop e, start e2, start x",
	} {
		seen, w := newWitnesses(t), newWitnesses(t)
		w.held = true
		for step := range strings.SplitSeq(steps, ", ") {
			seen.do(step)
			verb, name, _ := strings.Cut(step, " ")
			if name, _, _ = strings.Cut(name, ":"); verb == "start" {
				w.do("lists " + name + "#1 " + name)
			} else {
				w.do("gone " + name + "#1")
			}
			w.atHost(LossesHeard{seen.peer.Losses(seen.now)})
			if got, want := w.lost(w.host), seen.lost(seen.peer); (got == "") != (want == "") {
				t.Errorf("%s: after %s got %q, and the witness has %q", steps, step, got, want)
			}
		}
	}
}
