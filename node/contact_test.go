package node

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	decide "kvferry/engine"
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

// A server that restarts at once has its predecessor's address, which gossip takes for alive for several seconds.
func TestAnAddressIsContactedAgainWhenALinkFallsSilent(t *testing.T) {
	var nodes [2]*Node
	for i := range nodes {
		n, err := Start(t.Context(), Config{Bind: "127.0.0.1:0", Providers: []string{"tcp"}, GossipKey: make([]byte, 16)})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		nodes[i] = n
	}
	decode, address := nodes[0], nodes[1].GossipAddress()
	for !decode.contacts.Met(address) {
		if err := decode.contacts.Meet(address); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond)
	}
	decode.onSuspect(nodes[1].Self())
	if decode.contacts.Met(address) {
		t.Error("the address still counts as met")
	}
}
