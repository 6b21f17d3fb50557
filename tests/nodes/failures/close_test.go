package failures

import (
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// slowClose is a provider that moves bytes for a while after it was asked to stop.
type slowClose struct {
	rdma.Provider
	closed chan struct{}
}

func (s *slowClose) Close() error {
	time.Sleep(25 * time.Second)
	defer close(s.closed)
	return s.Provider.Close()
}

// Callers unmap memory after Close. It must therefore wait until the providers have stopped, however
// long that takes, even on a failed node.
func TestCloseWaitsUntilProvidersHaveStopped(t *testing.T) {
	for name, fails := range map[string]bool{"node that runs": false, "node that has failed": true} {
		t.Run(name, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				slow := &slowClose{closed: make(chan struct{})}
				w.Config = func(_ string, c *node.Config) {
					slow.Provider, c.Embed.Providers[0] = c.Embed.Providers[0], slow
				}
				m := w.Start("a", "10.0.0.1")
				m.Down = true
				if fails {
					m.Fabric.System().Root.Stop(actor.NewPID(m.Fabric.Address(), "kvferry/registry"))
					<-m.Done()
				}
				if err := m.Close(w.Ctx(time.Second)); err != nil {
					t.Errorf("close: %v", err)
				}
				select {
				case <-slow.closed:
				default:
					t.Error("Close returned before the provider had stopped")
				}
			})
		})
	}
}
