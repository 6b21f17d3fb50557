package processes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/tests/support/extent"
)

// One node advertises the actor address of another. The real owner of the address stays the member, in
// either start order and after a restart. The logs name the wrong setting.
func TestAdvertisingAnotherNodesActorAddressDoesNotLockItOut(t *testing.T) {
	extent.Slow(t)
	t.Parallel()
	for _, first := range []string{"m", "wrong"} {
		t.Run(first+" first", func(t *testing.T) {
			t.Parallel()
			host := newSegment(t, 1)
			at := func(port int) string { return fmt.Sprintf("%s:%d", host.addresses[0], port) }
			n := host.driveAt(host.names[0], "n", false, "--bind", at(7000))
			startM := func() *driven {
				return host.driveAt(host.names[0], "m", true, "--bind", at(7010), "--join", at(7000))
			}
			startWrong := func() *logged {
				log := startIn(t, host.names[0], "--name", "wrong", "--providers", "tcp", "--bind", at(7020), "--join", at(7000), "--advertise-actors", at(7011))
				awaitLog(t, n.log, `"wrong#`)
				return log
			}
			var m *driven
			var wrong *logged
			if first == "m" {
				m = startM()
				awaitLog(t, n.log, "link up", `"m#`)
				wrong = startWrong()
			} else {
				wrong = startWrong()
				m = startM()
			}
			room := uint64(0)
			work := func(when string) {
				t.Helper()
				room++
				if err := drivenRoom(m, n, room, 100, 15*time.Second); err != nil {
					t.Errorf("%s: %v\n%s", when, err, n.log.all())
				}
			}
			work("before the restart")
			for _, pause := range []time.Duration{0, 8 * time.Second} { // before and after gossip declares it dead
				m.kill()
				time.Sleep(pause)
				m = startM()
				work(fmt.Sprintf("after a restart that took %v", pause))
			}
			awaitLog(t, wrong, "--advertise-actors", at(7011), "node m#")
			awaitLog(t, n.log, "--advertise-actors", at(7011), `"member": "wrong#`)
			if lines := n.log.lines("--advertise-actors", `"member": "m#`); len(lines) > 0 {
				t.Errorf("the log blames the owner of the address: %s", lines)
			}
		})
	}
}

// An advertised port leads nowhere, or to another node. The misconfigured node logs the value and the
// reason, and so does the peer that tried the port.
func TestAWrongAdvertisedPortIsLogged(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		setting string
		port    int
		why     string
	}{
		"actors, closed port":       {"--advertise-actors", 5, "refused"},
		"data, closed port":         {"--advertise-data", 5, "refused"},
		"data, another node's port": {"--advertise-data", 7002, "connect"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			host := newSegment(t, 1)
			at := func(port int) string { return fmt.Sprintf("%s:%d", host.addresses[0], port) }
			third := serve(t, inside(host.names[0]), agent.Decode, "b", "--providers", "tcp", "--bind", at(7000)).logged
			awaitLog(t, third, "node started")
			peer := serve(t, inside(host.names[0]), agent.Prefill, "a", "--providers", "tcp", "--bind", at(7010), "--join", at(7000)).logged
			awaitLog(t, peer, "link up")
			wrong := serve(t, inside(host.names[0]), agent.Decode, "z", "--providers", "tcp", "--bind", at(7020), "--join", at(7010), c.setting, at(c.port)).logged
			awaitLog(t, peer, "member up", `"z#`)
			awaitLog(t, wrong, "\terror\t", c.setting, at(c.port), c.why)
			awaitLog(t, peer, "\twarn\t", c.setting, at(c.port), `"z#`, c.why)
			for _, l := range []*logged{peer, third} {
				if lines := l.lines("\terror\t", "--advertise"); len(lines) > 0 {
					t.Errorf("a correctly configured node logs an error about its settings: %s", lines)
				}
			}
		})
	}
}

// Nodes without engines try each other's data port only in a preflight.
func TestPreflightFindsAWrongDataPortBeforeEnginesAttach(t *testing.T) {
	extent.Slow(t)
	t.Parallel()
	host := newSegment(t, 1)
	at, in := host.addresses[0], inside(host.names[0])
	a := run(t, in, "--name", "a", "--providers", "tcp", "--bind", at+":7000")
	wrong := run(t, in, "--name", "z", "--providers", "tcp", "--bind", at+":7010", "--join", a.address, "--advertise-data", at+":5")
	awaitLog(t, a.logged, "member up")
	if out, err := preflight(t, in, a.logged); err == nil || !strings.Contains(string(out), "refused") {
		t.Errorf("got %v: %s", err, out)
	}
	awaitLog(t, wrong.logged, "\terror\t", "--advertise-data", at+":5")
}
