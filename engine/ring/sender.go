package ring

import (
	"maps"
	"slices"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// sender carries the writes of the node's engines. A write gets its path in sender_choice.go, waits in a flow in
// sender_flow.go, is cut by package packing, and goes through its steps in sender_part.go and sender_pages.go.
type sender struct {
	*core
	ways     *ways
	outboxes *outboxes

	flows map[rdma.Tag][]*flow
	parts map[uint64]*part
	dirty []*lane // lanes that may be able to begin a part
}

// fillLanes begins the parts that can begin.
func (tx *sender) fillLanes() {
	for len(tx.dirty) > 0 {
		l := tx.dirty[0]
		tx.dirty = tx.dirty[1:]
		tx.fill(l)
	}
}

func (tx *sender) onQuiesce(tag rdma.Tag) {
	for _, f := range slices.Clone(tx.flows[tag]) {
		tx.endFlow(f, rdma.Refused, errQuiesced)
	}
}

func (tx *sender) onDetach(e messages.Engine) {
	for _, k := range tx.links {
		tx.endLanes(k, func(l *lane) bool { return l.from == e }, rdma.Refused, errDetached)
		maps.DeleteFunc(k.passed, func(p pair, _ bool) bool { return p.from == e })
	}
	tx.ways.failures = slices.DeleteFunc(tx.ways.failures, func(f *failure) bool { return f.from == e })
}

func (tx *sender) onDown(k *link) {
	for _, l := range k.lanes {
		tx.ways.blameUnanswered(l)
	}
	tx.endLanes(k, func(*lane) bool { return true }, rdma.NotPosted, rdma.ErrNotConnected)
}
