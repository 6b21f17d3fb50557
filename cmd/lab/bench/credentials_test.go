package bench

import (
	"strings"
	"testing"

	"kvferry/transport/rdma"
)

// A sender that ignores the credentials is refused, which shows that they turn TLS on.
func TestTheEncryptedRouteRefusesPlaintext(t *testing.T) {
	s, err := openSender(t.Context(), Config{Connections: 1, Pool: 1 << 20, Peer: peerCommand(t)}, "")
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	s.open = func(o request) (rdma.Provider, error) {
		o.TLS = nil
		return openProvider(o)
	}
	if err := s.connectTLS(t.Context()); err == nil || !strings.Contains(err.Error(), "the peer has certificates") {
		t.Errorf("got %v, want a refusal", err)
	}
}
