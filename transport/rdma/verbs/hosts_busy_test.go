package verbs_test

import (
	"testing"
	"time"

	"kvferry/transport/rdma/verbs"
)

// Where only one pair of cards has keys, as on AMD, a write waits for the stripe that is being connected between them.
func TestABusyCardDoesNotCostTheDirectPath(t *testing.T) {
	near := verbs.Pod{OnlyNear: true}
	s := setup{Wiring: verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Routed, SetUp: true}, Prefill: server{near, []int{1}}, Decode: server{near, []int{1}}}
	onHosts(t, s, func(h *hosts) {
		h.waitPaired()
		h.move(2)
		h.checkDirect(2)
		time.Sleep(2 * time.Minute) // the link becomes idle
		h.decode.KeepBusy(1, 700*time.Millisecond)
		h.move(2)
		h.checkDirect(2)
	})
}
