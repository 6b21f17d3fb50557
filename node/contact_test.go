package node

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	decide "kvferry/internal/engine"
)

func TestCloseCancelsLookups(t *testing.T) {
	usual := net.DefaultResolver
	defer func() { net.DefaultResolver = usual }()
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		<-t.Context().Done()
		return nil, t.Context().Err()
	}}
	n, err := Start(t.Context(), Config{Name: "a", Bind: "127.0.0.1:0", ContactNetworks: []string{"127.0.0.1"}})
	if err != nil {
		t.Fatal(err)
	}
	const address = "prefill.test:1"
	_ = n.contacts.Meet(address)
	if err := n.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	// A lookup that nothing cancels runs for a minute.
	for end := time.Now().Add(30 * time.Second); !errors.Is(n.contacts.Meet(address), decide.ErrLookupFailed); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the lookup still runs after Close")
		}
	}
}
