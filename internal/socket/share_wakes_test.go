package socket_test

import (
	"os"
	"testing"
)

// Each wake of a link calls Share. An engine without rooms that is paused must survive the wakes that
// other engines of its node cause.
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
