package transfer

import (
	"slices"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// Succeed turns a new Sender into a cleanup sender, and must be its first event. A
// cleanup sender replaces a Sender whose actor died before it voted. The room's
// writes have already stopped, so it only sends Failed to the decider and Quiet to the
// receivers that granted. (Sender)
type Succeed struct {
	Pairing  *messages.Pairing
	DecodeDP int
	Granted  []messages.Engine // receivers whose grant had arrived
	Unknown  []rdma.Generation // generations that carried a write with an unknown result
	Cause    *messages.Cause
}

func (Succeed) event() {}

func (s *Sender) onSucceed(ev Succeed) {
	s.pairing = ev.Pairing
	s.setTargets(kv.Route{PrefillDP: s.self.Rank.DP, DecodeDP: ev.DecodeDP, Room: s.id.Room})
	for _, t := range s.targets {
		if slices.Contains(ev.Granted, t.receiver) {
			t.grantSeen, t.unknown = true, slices.Clone(ev.Unknown)
		}
	}
	s.fail(ev.Cause)
}
