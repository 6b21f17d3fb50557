package processes

import (
	"os/exec"
	"sync"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// Two prefill hosts saturate the link of one decode host. Pings, gossip and the rooms' messages queue behind the data,
// and some are dropped. No frame crosses within Progress.
func TestASaturatedLinkFailsNothing(t *testing.T) {
	extent.Rare(t, "moves 24 MiB at 8 Mbit/s")
	t.Parallel()
	s := newSegment(t, 3)
	start := func(i int, name string, prefill bool) *driven {
		_ = s.ip("-n", s.names[i], "route", "change", "10.232.0.0/24", "dev", "eth0", "congctl", "cubic") // unlike bbr, it fills queues
		return drive(t, s.names[i], name, prefill, kv.Deployment{Model: harness.ModelOf(1, 8, 1024), PageTokens: 16, Layout: kv.NHD}, 128,
			"--bind", s.addresses[i]+":7946", "--join", s.addresses[0]+":7946", "--providers", "tcp")
	}
	d, prefills := start(0, "d", false), []*driven{start(1, "p1", true), start(2, "p2", true)}
	for i, p := range prefills {
		if err := drivenRoom(p, d, uint64(1+i), 1, 30*time.Second); err != nil {
			t.Fatal(err)
		}
	}
	throttle := exec.Command("tc", "-n", s.hub(), "qdisc", "add", "dev", s.port(0), "root", "tbf", "rate", "8mbit", "burst", "64kb", "latency", "200ms")
	out, err := throttle.CombinedOutput()
	if err != nil {
		t.Skipf("%v: %v: %s", throttle, err, out)
	}
	var rooms sync.WaitGroup
	for n := range 6 {
		rooms.Go(func() {
			if err := drivenRoom(prefills[n%2], d, uint64(10+n), 256, 30*time.Second); err != nil {
				t.Error(err)
			}
		})
	}
	if rooms.Wait(); t.Failed() {
		t.Log(d.log.all(), prefills[0].log.all(), prefills[1].log.all())
	}
}
