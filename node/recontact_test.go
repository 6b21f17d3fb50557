package node

import (
	"testing"
	"time"
)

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
