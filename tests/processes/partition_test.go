package processes

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// segment is a set of host namespaces connected by a switch namespace. Several segments can exist at
// once.
type segment struct {
	t         *testing.T
	id        int
	names     []string
	addresses []string
}

var segments atomic.Int64

// newSegment creates the hosts, or skips the test if it cannot.
func newSegment(t *testing.T, hosts int) *segment {
	t.Helper()
	skipWithoutNamespaces(t)
	s := &segment{t: t, id: os.Getpid()%10000*10 + int(segments.Add(1))}
	must := func(args ...string) {
		t.Helper()
		if err := s.ip(args...); err != nil {
			t.Skip(err)
		}
	}
	add := func(name string) {
		must("netns", "add", name)
		t.Cleanup(func() { _ = s.ip("netns", "del", name) })
	}
	add(s.hub())
	for _, bridge := range []string{"whole", "apart"} {
		must("-n", s.hub(), "link", "add", bridge, "type", "bridge")
		must("-n", s.hub(), "link", "set", bridge, "up")
	}
	for i := range hosts {
		name := fmt.Sprintf("kvs%d-%d", s.id, i)
		add(name)
		s.names, s.addresses = append(s.names, name), append(s.addresses, fmt.Sprintf("10.232.0.%d", i+1))
		must("-n", name, "link", "add", "eth0", "type", "veth", "peer", "name", s.port(i), "netns", s.hub())
		must("-n", name, "addr", "add", s.addresses[i]+"/24", "dev", "eth0")
		must("-n", name, "link", "set", "eth0", "up")
		must("-n", name, "link", "set", "lo", "up")
		must("-n", s.hub(), "link", "set", s.port(i), "master", "whole", "up")
	}
	return s
}

func (s *segment) hub() string       { return fmt.Sprintf("kvs%d-hub", s.id) }
func (s *segment) port(i int) string { return fmt.Sprint("host", i) }

func (s *segment) ip(args ...string) error {
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// to plugs hosts into one of the two bridges.
func (s *segment) to(bridge string, hosts ...int) {
	s.t.Helper()
	for _, i := range hosts {
		if err := s.ip("-n", s.hub(), "link", "set", s.port(i), "master", bridge); err != nil {
			s.t.Error(err)
		}
	}
}

// drop silently discards all packets between two hosts until heal is called.
func (s *segment) drop(a, b int) (heal func()) {
	s.t.Helper()
	both := func(args ...string) {
		for _, way := range [][2]int{{a, b}, {b, a}} {
			line := append([]string{"-n", s.names[way[0]], "neigh"}, args...)
			for i := range line {
				line[i] = strings.ReplaceAll(line[i], "PEER", s.addresses[way[1]])
			}
			if err := s.ip(line...); err != nil {
				s.t.Error(err)
			}
		}
	}
	both("replace", "PEER", "lladdr", "02:00:00:00:00:99", "dev", "eth0", "nud", "permanent") // an unused address
	return func() { both("del", "PEER", "dev", "eth0") }
}

// drive starts a node with an engine on a host.
func (s *segment) drive(i int, name string, prefill bool) *driven {
	s.t.Helper()
	return drive(s.t, s.names[i], name, prefill, kv.Deployment{Model: harness.ModelOf(1, 1, 64), PageTokens: 16, Layout: kv.NHD}, 256,
		"--bind", s.addresses[i]+":7946", "--join", s.addresses[0]+":7946", "--providers", "tcp")
}

// Packets between one prefill host and one decode host are lost for three seconds. Only that
// pair's rooms wait, and the pair recovers by itself.
func TestOneFaultDoesNotBlacklistAPair(t *testing.T) {
	extent.Long(t, "waits for links to time out")
	t.Parallel()
	s := newSegment(t, 4)
	p1, p2, d1, d2 := s.drive(0, "p1", true), s.drive(1, "p2", true), s.drive(2, "d1", false), s.drive(3, "d2", false)
	var room atomic.Uint64
	carry := func(p, d *driven, wait time.Duration) error { return drivenRoom(p, d, room.Add(1), 100, wait) }
	for _, pair := range [][2]*driven{{p1, d1}, {p1, d2}, {p2, d1}, {p2, d2}} {
		if err := carry(pair[0], pair[1], 30*time.Second); err != nil {
			t.Fatal(err)
		}
	}
	var over atomic.Bool
	var load sync.WaitGroup
	for _, pair := range [][2]*driven{{p1, d2}, {p2, d1}} {
		load.Go(func() {
			for !over.Load() {
				if err := carry(pair[0], pair[1], 10*time.Second); err != nil {
					t.Errorf("another pair: %v", err)
				}
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	heal := s.drop(0, 2)
	lost := time.Now()
	if err := carry(p1, d1, time.Second); err == nil {
		t.Error("a room was complete although no packet arrived")
	}
	time.Sleep(time.Until(lost.Add(3 * time.Second)))
	heal()
	since := time.Now()
	for carry(p1, d1, time.Second) != nil {
		if time.Since(since) > 30*time.Second {
			t.Fatalf("the pair did not recover:\n%s", p1.log.all())
		}
	}
	t.Logf("recovered after %v", time.Since(since))
	if len(p1.log.lines("pair down", `"d1"`)) > 0 {
		t.Errorf("a short loss has ended the pair:\n%s", p1.log.all())
	}
	over.Store(true)
	load.Wait()
}

// A partition lasts longer than gossip remembers dead nodes (30 s). It splits the cluster in
// half, or isolates one host. Afterwards the cluster merges, and rooms cross the former cut.
func TestTheClusterMergesAfterALongPartition(t *testing.T) {
	extent.Rare(t, "waits for 50 s")
	for name, apart := range map[string][]int{"halves": {1, 3}, "one alone": {3}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSegment(t, 4)
			nodes := []*driven{s.drive(0, "p0", true), s.drive(1, "p1", true), s.drive(2, "d0", false), s.drive(3, "d1", false)}
			room := uint64(0)
			all := func(wait time.Duration) {
				t.Helper()
				for _, p := range nodes[:2] {
					for _, d := range nodes[2:] {
						room++
						if err := drivenRoom(p, d, room, 100, wait); err != nil {
							t.Error(err)
						}
					}
				}
			}
			all(30 * time.Second)
			s.to("apart", apart...)
			cut := time.Now()
			room++
			if err := drivenRoom(nodes[0], nodes[3], room, 100, 10*time.Second); err == nil {
				t.Error("a room crossed the cut")
			}
			time.Sleep(time.Until(cut.Add(40 * time.Second)))
			s.to("whole", apart...)
			since := time.Now()
			all(15 * time.Second) // Rejoin is 5 s
			t.Logf("merged after %v", time.Since(since))
		})
	}
}
