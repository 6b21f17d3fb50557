package processes

import (
	"strings"
	"testing"
	"time"
)

// Node a has only IPv4, c has only IPv6, and b has both. The logs report that a and c cannot reach
// each other, and a room between them fails long before its limit.
func TestNodesWithoutACommonIPVersionAreNamed(t *testing.T) {
	t.Parallel()
	s := newSegment(t, 3)
	for i, address := range map[int]string{1: "fd00:232::2", 2: "fd00:232::3"} {
		if err := s.ip("-n", s.names[i], "addr", "add", address+"/64", "dev", "eth0", "nodad"); err != nil {
			t.Skip(err)
		}
	}
	if err := s.ip("-n", s.names[2], "addr", "del", s.addresses[2]+"/24", "dev", "eth0"); err != nil {
		t.Fatal(err)
	}
	b := s.driveAt(s.names[1], "b", false, "--bind", "[::]:7946", "--advertise", s.addresses[1])
	a := s.driveAt(s.names[0], "a", true, "--bind", s.addresses[0]+":7946", "--join", s.addresses[1])
	c := s.driveAt(s.names[2], "c", false, "--bind", "[fd00:232::3]:7946", "--join", "[fd00:232::2]:7946")
	if err := drivenRoom(a, b, 1, 100, 30*time.Second); err != nil {
		t.Error(err)
	}
	// Each log names both addresses.
	awaitLog(t, a.log, "no route to the address", s.addresses[0]+":7946", "[fd00:232::3]:7946")
	awaitLog(t, c.log, "no route to the address", s.addresses[0]+":7946", "[fd00:232::3]:7946")
	if up := append(a.log.lines("member up", `"c#`), c.log.lines("member up", `"a#`)...); len(up) != 0 {
		t.Errorf("a node that cannot be reached is a member: %s", up)
	}
	// The first room may have to wait for gossip to locate the instance.
	for _, room := range []uint64{2, 3} {
		select {
		case end := <-c.open(room, "a", 100, time.Hour):
			if end.OK || !strings.Contains(end.Reason, "cannot reach node a#") {
				t.Errorf("a room ended with %+v, want the unreachable node in the reason", end)
			}
		case <-time.After(time.Minute):
			t.Fatal("a room does not end")
		}
	}
}
