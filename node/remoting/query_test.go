package remoting

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
)

// No query is sent, so the connections never dial.
func TestQueryConnectionsAreSharedAndCloseWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, r := pool{conns: map[string]*pooled{}}, &Remote{credentials: insecure.NewCredentials()}
		first, _ := p.take("a", r.dial)
		second, err := p.take("a", func(string, ...grpc.DialOption) (*grpc.ClientConn, error) { return nil, errors.New("dialed twice") })
		if err != nil {
			t.Fatal(err)
		}
		p.give("a", first)
		if time.Sleep(2 * queryIdle); second.GetState() == connectivity.Shutdown {
			t.Error("a connection in use was closed")
		}
		p.give("a", second)
		if time.Sleep(2 * queryIdle); second.GetState() != connectivity.Shutdown {
			t.Error("an idle connection stays open")
		}
	})
}
