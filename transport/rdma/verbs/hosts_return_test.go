package verbs_test

import (
	"fmt"
	"testing"
	"time"

	"kvferry/transport/rdma/verbs"
)

// eachPlacement runs a test for servers on one host and on two, whichever dials, with a link that stays up and one that goes idle.
func eachPlacement(t *testing.T, name string, test func(t *testing.T, s setup, gap time.Duration)) {
	for _, place := range []string{"one-host", "two-hosts"} {
		for _, dialer := range []string{"prefill", "decode"} {
			for _, gap := range []time.Duration{20 * time.Second, 3 * time.Minute} {
				t.Run(fmt.Sprint(name, ",", place, ",", dialer, ",", gap), func(t *testing.T) {
					s := twoRanks(verbs.Pod{}, settings{TCP: true, OneHost: place == "one-host"})
					s.DecodeDials = dialer == "decode"
					test(t, s, gap)
				})
			}
		}
	}
}

// checkReturn moves requests until all of one goes direct, which must happen within 20 minutes.
func (h *hosts) checkReturn(gap time.Duration) {
	h.t.Helper()
	for repaired := time.Now(); time.Since(repaired) < 20*time.Minute; time.Sleep(gap) {
		h.site.TakeCarried()
		h.move(2)
		var direct uint64
		for _, n := range h.site.TakeCarried() {
			direct += n
		}
		if direct >= 2*pageBytes {
			time.Sleep(time.Second) // decode learns the path from prefill
			h.checkPath("direct", "")
			return
		}
	}
	h.t.Error("20 minutes after the repair: got bytes that do not go direct, want none")
}

func TestHostsReturnAfterAFaultAtTheirFirstMeeting(t *testing.T) {
	faults := map[string]func(*verbs.Host, int, bool){"lost-packets": (*verbs.Host).SetDropping, "ports-down": (*verbs.Host).SetDown}
	for name, set := range faults {
		for _, length := range []time.Duration{8 * time.Second, 15 * time.Minute} {
			eachPlacement(t, fmt.Sprint(name, ",", length), func(t *testing.T, s setup, gap time.Duration) {
				shortRuns(t, "ports-down,8s,two-hosts,prefill,20s", "lost-packets,8s,one-host,decode,20s")
				s.SetUp = true
				fail := func(h *hosts) {
					for _, rail := range all8 {
						set(h.prefill.Host, rail, true)
					}
				}
				onPreparedHosts(t, s, fail, func(h *hosts) {
					h.waitPaired()
					h.moveFor(length, gap)
					for _, rail := range all8 {
						set(h.prefill.Host, rail, false)
					}
					h.checkReturn(gap)
				})
			})
		}
	}
}

func TestHostsReturnAfterAnOutageOfAllCards(t *testing.T) {
	for _, name := range []string{"rdma", "ports-of-decode"} {
		for _, length := range []time.Duration{10 * time.Second, 50 * time.Minute} {
			eachPlacement(t, fmt.Sprint(name, ",", length), func(t *testing.T, s setup, gap time.Duration) {
				shortRuns(t, "rdma,10s,one-host,prefill,20s")
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					h.checkReturn(time.Second)
					h.set(pauses[name], true)
					h.moveFor(length, gap)
					h.set(pauses[name], false)
					h.checkReturn(gap)
				})
			})
		}
	}
}

func TestHostsReturnAfterThePortOfOneGPUWasDown(t *testing.T) {
	eachPlacement(t, "2h", func(t *testing.T, s setup, gap time.Duration) {
		shortRuns(t)
		onHosts(t, s, func(h *hosts) {
			h.waitPaired()
			h.checkReturn(time.Second)
			h.decode.SetDown(1, true)
			h.moveFor(2*time.Hour, gap)
			h.decode.SetDown(1, false)
			h.checkReturn(gap)
		})
	})
}
