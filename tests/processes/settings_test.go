package processes

import (
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

// One node advertises the address of another. The other two nodes lose no room, and their logs name
// the setting.
func TestAWrongAdvertiseDisturbsNoOtherNode(t *testing.T) {
	extent.Slow(t)
	t.Parallel()
	s := newSegment(t, 3)
	p, d := s.drive(0, "p", true), s.drive(1, "d", false)
	room := uint64(1)
	if err := drivenRoom(p, d, room, 100, 30*time.Second); err != nil {
		t.Fatal(err)
	}
	wrong := startIn(t, s.names[2], "--name", "wrong", "--providers", "tcp", "--advertise", s.addresses[0], "--join", s.addresses[1])
	awaitLog(t, wrong, "node started")
	for since := time.Now(); time.Since(since) < 8*time.Second; time.Sleep(50 * time.Millisecond) {
		room++
		if err := drivenRoom(p, d, room, 100, 5*time.Second); err != nil {
			t.Error(err)
		}
	}
	for _, n := range []*driven{p, d} {
		if lost := n.log.lines("link lost"); len(lost) != 0 {
			t.Errorf("%s lost its link: %s", n.name, lost)
		}
	}
	awaitLog(t, wrong, "--advertise", s.addresses[0])
	awaitLog(t, p.log, "--advertise", `"wrong#`)
	awaitLog(t, d.log, "--advertise", `"wrong#`)
}

// A node with a loopback address refuses to join another host. If another host joins it, the address
// is logged. A node with any other unreachable address starts, and logs the setting later.
func TestAnAddressThatOthersCannotReachIsNamed(t *testing.T) {
	t.Parallel()
	s := newSegment(t, 2)
	for _, setting := range [][]string{{"--advertise", "127.0.0.1"}, {"--bind", "127.0.0.1:7946"}} {
		args := append([]string{"--name", "refused", "--join", s.addresses[1]}, setting...)
		awaitLog(t, startIn(t, s.names[0], args...), "advertise", "bind", "127.0.0.1", s.addresses[1], "another")
	}
	first := startIn(t, s.names[0], "--name", "first", "--bind", "0.0.0.0:8000", "--advertise", "127.0.0.1")
	awaitLog(t, first, "node started")
	startIn(t, s.names[1], "--name", "second", "--join", s.addresses[0]+":8000")
	awaitLog(t, first, "--advertise", `"second#`, "127.0.0.1:8000")

	// At start-up the node cannot know that this address is unreachable.
	lost := startIn(t, s.names[0], "--name", "lost", "--bind", "0.0.0.0:9000", "--advertise", "10.232.0.77", "--join", s.addresses[1])
	awaitLog(t, lost, "--advertise", "its answers")
}

// Nodes on one host need no explicit names. On a port conflict, the error says which flag to set.
func TestNodesOfOneHostNeedNoNames(t *testing.T) {
	t.Parallel()
	s := newSegment(t, 1)
	first := startIn(t, s.names[0])
	awaitLog(t, first, "node started")
	for _, bind := range []string{"0.0.0.0:7946", "0.0.0.0:7945", "0.0.0.0:7947"} {
		awaitLog(t, startIn(t, s.names[0], "--bind", bind), "in use", "port", "four ports in a row", "--bind")
	}
	startIn(t, s.names[0], "--bind", "0.0.0.0:7950", "--join", "127.0.0.1")
	startIn(t, s.names[0], "--bind", "0.0.0.0:0", "--join", "127.0.0.1")
	link(t, inside(s.names[0]), first, 2)
}
