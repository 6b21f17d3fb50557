package node

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/ports"
)

// If a configured port is in use, Start fails and names the port and its setting. It neither waits for
// the port nor falls back to another. With port 0, the node advertises the ports that it listens on.
func TestStartFailsAndNamesAPortThatIsInUse(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	port := ports.Free(t, 4)
	for above, setting := range []string{"bind", "actor port", "data port"} {
		t.Run(setting, func(t *testing.T) {
			taken := fmt.Sprintf("127.0.0.1:%d", port+above)
			l, err := net.Listen("tcp", taken)
			if err != nil {
				t.Skip(err)
			}
			defer l.Close()
			n, err := Start(ctx, Config{Name: "a", Bind: fmt.Sprintf("127.0.0.1:%d", port)})
			if err == nil {
				_ = n.Close(t.Context())
				t.Fatal("Start succeeded, want an error")
			}
			if !strings.Contains(err.Error(), setting) || !strings.Contains(err.Error(), fmt.Sprint(port+above)) || !strings.Contains(err.Error(), "in use") || !strings.Contains(err.Error(), "four ports in a row") {
				t.Errorf("got %v, want %s, %d, that it is in use, and which ports a node takes", err, setting, port+above)
			}
			if ctx.Err() != nil {
				t.Error("Start has waited until its context ended")
			}
		})
	}
	t.Run("another machine's address", func(t *testing.T) {
		n, err := Start(t.Context(), Config{Name: "a", Bind: "192.0.2.9:0", Advertise: "127.0.0.1"})
		if err == nil {
			_ = n.Close(t.Context())
		}
		if err == nil || !strings.Contains(err.Error(), "bind: got host 192.0.2.9, want an IP address of this machine") {
			t.Errorf("got %v, want an error that names bind", err)
		}
	})
	t.Run("any", func(t *testing.T) {
		n, err := Start(t.Context(), Config{Name: "a", Bind: "127.0.0.1:0"})
		if err != nil {
			t.Fatal(err)
		}
		for _, address := range []string{n.GossipAddress(), n.Members()[0].Address} {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			if err != nil {
				t.Errorf("the node advertises %s but does not listen there: %v", address, err)
				continue
			}
			_ = c.Close()
		}
		if err := n.Close(ctx); err != nil {
			t.Error(err)
		}
	})
}
