package socket_test

import (
	"fmt"
	"testing"
)

func TestSharedProcessesCostNoDescriptors(t *testing.T) {
	const peers = 12
	peer, kill := process(t)
	h := newHost()
	path, s := listen(t, h)
	before := descriptors(t)
	for i := range 3 * peers { // share each peer three times, as if its link connected and then woke from idle twice
		share(t, s, fmt.Sprintf("n%d#1", i%peers), peer)
	}
	if got := descriptors(t); got > before {
		t.Errorf("%d descriptors are open, want at most %d", got, before)
	}
	c, notices := attachShared(t, path, decodeEngine(t))
	for i := range peers {
		got := take(t, notices, "process")
		if want := i > 0; ended(t, got.process) != want {
			t.Errorf("the process of %s: ended is %t, want %t", got.node, !want, want)
		}
		got.process.Close()
		kill()
	}
	c.Close()
	e := take(t, h.engines, "engine")
	take(t, e.detached, "end of the engine")
	e.quiet()
	closeServer(t, s)
}
