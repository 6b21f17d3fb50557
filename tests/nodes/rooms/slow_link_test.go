package rooms

import (
	"sync"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Many rooms share a slow link, so a room can wait longer than the Progress limit for its turn. It must
// not count as stalled while the link keeps delivering bytes.
func TestRoomsQueuedOnASlowLinkComplete(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 400 * time.Millisecond} }
		w.Config = func(_ string, c *node.Config) { c.Rooms.Progress = 3 * time.Second }
		p := harness.NewPair(w)
		p.Wait()
		var rooms sync.WaitGroup
		for n := range 20 {
			rooms.Go(func() { p.Complete(p.Carry(harness.Ask{Room: uint64(1 + n), Length: 16}, true)) })
		}
		rooms.Wait()
		p.AtRest()
	})
}
