package pairing

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

// eachFirstFault runs a test for nodes whose cards fail when they first meet, on two hosts and on one. Their link is on mem.
func eachFirstFault(t *testing.T, test func(x *twoProviders)) {
	for hosts, order := range map[string][]string{"two hosts": {"verbs", "mem"}, "one host": {"mem", "verbs"}} {
		for _, fault := range []string{"broken", "stalls"} {
			for _, idleAfter := range []string{"100h", "3s"} {
				t.Run(fmt.Sprintf("%s/%s/idle after %s", hosts, fault, idleAfter), func(t *testing.T) {
					extent.OneIn(t, 3)
					x := meetWithFault(t, order, fault, idleAfter)
					test(x)
					if x.bad != "" {
						t.Error(x.bad)
					}
				})
			}
		}
	}
}

func meetWithFault(t *testing.T, order []string, fault, idleAfter string) *twoProviders {
	x := &twoProviders{harness: newHarness(), t: t, fast: "verbs"}
	x.cards = fault
	x.offers["p"] = order
	x.offers["d"] = order
	x.start(idleAfter)
	if order[0] == "mem" {
		x.p.step(x.d.id, Prefer{Provider: "verbs"})
		x.d.step(x.p.id, Prefer{Provider: "verbs"})
		x.run(time.Second)
	}
	x.wants("mem")
	return x
}

// tries lets time pass, and returns how often the cards were dialled.
func (x *twoProviders) tries(d time.Duration) (n int) {
	x.log.Reset()
	x.run(d)
	for line := range strings.Lines(x.log.String()) {
		if strings.Contains(line, "dial") && strings.Contains(line, "verbs") {
			n++
		}
	}
	return n
}

func TestCardsThatFailAtTheFirstMeetingAreUsedAfterTheRepair(t *testing.T) {
	for _, length := range []time.Duration{0, 8 * time.Minute, 15 * time.Minute, 29 * time.Minute} {
		eachFirstFault(t, func(x *twoProviders) {
			x.run(length)
			x.mended = true
			x.run(min(length, 16*time.Minute) + time.Minute)
			x.wants("verbs")
		})
	}
}

func TestEFAIsTriedLikeOtherCards(t *testing.T) {
	for length, want := range map[time.Duration]string{time.Minute: "efa", 50 * time.Minute: "mem"} {
		x := meetWithFault(t, []string{"efa", "mem"}, "broken", "100h")
		x.run(length)
		x.mended = true
		x.run(min(length, 16*time.Minute) + time.Minute)
		x.wants(want)
	}
}

func TestCardsThatNeverMeetGetAFewTries(t *testing.T) {
	eachFirstFault(t, func(x *twoProviders) {
		if got := x.p.links[x.d.id].Home(); got == "verbs" {
			x.t.Errorf("Home: got %s, which the next Link would try for ever", got)
		}
		if got := x.tries(50 * time.Minute); got < 7 || got > 8 {
			x.t.Errorf("got %d tries, want 7 or 8\n%s", got, &x.log)
		}
		if got := x.tries(40 * time.Minute); got != 0 {
			x.t.Errorf("got %d further tries, want none", got)
		}
		x.wants("mem")
	})
}

func TestCardsThatHaveMetAreTriedForGood(t *testing.T) {
	eachFirstFault(t, func(x *twoProviders) {
		x.mended = true
		x.run(time.Minute)
		x.wants("verbs")
		x.fail()
		x.run(70 * time.Minute)
		x.wants("mem")
		x.mended = true
		x.run(17 * time.Minute)
		x.wants("verbs")
	})
}

func TestOneHostKeepsSharedMemoryOnceANodeWithdrawsItsWish(t *testing.T) {
	for _, name := range []string{"p", "d"} {
		for _, wait := range []time.Duration{0, time.Minute} { // before the return, and after it
			x := meetWithFault(t, []string{"mem", "verbs"}, "stalls", "100h")
			x.mended = true
			x.run(wait)
			for peer := range x.nodes[name].links {
				x.nodes[name].step(peer, Prefer{})
			}
			x.run(2 * time.Minute)
			x.wants("mem")
			if got := x.tries(20 * time.Minute); got != 0 {
				t.Errorf("%s withdraws after %v: got %d tries, want none", name, wait, got)
			}
		}
	}
}

func TestOneHostDoesNotSinkToTCPWhenAWishForBrokenCardsEnds(t *testing.T) {
	for _, names := range []string{"p", "d", "p d"} {
		for _, idleAfter := range []string{"100h", "3s"} {
			for _, wait := range []time.Duration{10 * time.Second, 16 * time.Second} { // before a try, and during it
				t.Run(fmt.Sprintf("%s/idle after %s/%v", names, idleAfter, wait), func(t *testing.T) {
					x := meetWithFault(t, []string{"mem", "verbs", "tcp"}, "stalls", idleAfter)
					x.run(wait)
					for name := range strings.FieldsSeq(names) {
						for peer := range x.nodes[name].links {
							x.nodes[name].step(peer, Prefer{})
						}
					}
					x.run(3 * time.Minute)
					x.wants("mem")
				})
			}
		}
	}
}
