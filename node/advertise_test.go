package node

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/messages"
	"kvferry/transport/rdma/verbs/control"
)

// A failed connection to an endpoint is attributed to the flag that sets the endpoint's address.
func TestAFailedEndpointIsAttributedToItsFlag(t *testing.T) {
	channel, err := proto.Marshal(&control.Endpoint{Address: "h:3"})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ provider, endpoint, why, setting, address string }{
		{"tcp", "h:2", "session did not connect in time", "--advertise-data", "h:2"},
		{"verbs", string(channel), "session lost: verbs: connect to h:3: refused", "--advertise-verbs", "h:3"},
		{"verbs", string(channel), "session lost: verbs: no queue pair connects", "", ""}, // the devices are at fault, not the address
		{"efa", "h:3", "session lost: efa: stripe 0: connect to h:3: refused", "--advertise-verbs", "h:3"},
		{"efa", "h:3", "session did not connect in time", "--advertise-verbs", "h:3"},
		{"efa", "h:3", "session lost: efa: 1 of 2 NICs get no answer", "", ""},
		{"shm", "socket", "another network namespace", "", ""},
	} {
		setting, address := advertiseFlag(&messages.Endpoint{Provider: c.provider, Endpoint: []byte(c.endpoint)}, c.why)
		if setting != c.setting || address != c.address {
			t.Errorf("%s, %s: got %q of %q, want %q of %q", c.provider, c.why, setting, address, c.setting, c.address)
		}
	}
}
