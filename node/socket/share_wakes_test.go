package socket_test

import (
	"os"
	"testing"
)

// An idle link wakes (reconnects) when a room needs it, and each wake calls Share. The rooms of other engines
// on the node can cause many wakes. A paused engine that has no rooms must stay attached through them.
func TestWakesOfOneLinkDoNotDetachAPausedEngine(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	defer closeServer(t, s)
	a, paused := decodeEngine(t), make(chan struct{})
	a.Shared = func(_ string, process *os.File) { <-paused; process.Close() }
	c, err := dialWithHandler(t, path, a)
	if err != nil {
		t.Fatal(err)
	}
	e := take(t, h.engines, "engine")
	alive, _ := process(t)
	for wake := range 1000 {
		if err := s.Share("n2#1", alive); err != nil {
			t.Errorf("wake %d: %v", wake, err)
			break
		}
	}
	close(paused)
	c.Close()
	take(t, e.detached, "end of the engine")
	e.quiet()
}
