package engine

import (
	"time"

	"kvferry/messages"
)

// A decode engine may reserve a request's pages only once prefill has begun it, which prefill shows by opening its room. Until then
// the request is a watch. It waits in the node's queue like any request that looks for its prefill, so the same inquiries ask about
// it, the same facts fail it, and prefill learns of that. But when prefill has the room, the watch ends without a trace, and
// the engine's Receive follows. That room compares the prompts, so the watch is only a hint.
//
// Prefill's engine makes a deferred Open as soon as it has the request, which then waits in the node's queue until Begin. So a watch
// learns which instance has its request, and a request that decode gives up fails at prefill before it is computed.

func (n *naming) openOrDefer(q *request, c Open) {
	if !c.Deferred {
		n.m.open(q)
		n.offer(q)
		return
	}
	q.times.Placed = time.Time{}
	n.m.enqueue(q)
	n.m.answerInquiries(q.id)
}

// begin opens the room of a deferred request.
func (n *naming) begin(h Handle) {
	if q := n.m.handles[h]; q != nil && n.m.prefill && q.inQueue() {
		q.since, q.times.Placed = n.m.now, n.m.now
		n.m.open(q)
		n.offer(q)
	}
}

// follow binds a watch to the DP group in whose queue its request waits.
func (n *naming) follow(q *request, at messages.Engine) {
	n.m.noteAlias(q.from, at.Instance)
	q.from = Prefill{Instance: at.Instance, DP: at.Rank.DP, Contact: q.from.Contact}
	q.meetBy, q.unmet, q.deferred = time.Time{}, nil, true
}

func (n *naming) onWatch(c Watch) {
	q := n.requestOf(Receive(c))
	q.watches = true
	if n.admitNaming(false, q) {
		q.times.Placed = time.Time{}
		n.seek(q)
	}
}

// endWatch tells the engine that prefill has opened the room.
func (n *naming) endWatch(q *request) {
	n.withdraw(q)
	n.m.emit(Tell{Begun{q.handle}})
}

// cancelWatch ends a watch that the engine has given up. A router may send that request again, so only an Abort of its room uses the number.
func (n *naming) cancelWatch(q *request, cause *messages.Cause) {
	n.withdraw(q)
	n.m.emit(Tell{Failed{q.handle, cause}})
	n.m.emit(Tell{Quiet{q.handle}})
}

// failWatches is for a drain, which would refuse their Receive only after prefill has begun to compute.
func (m *Machine) failWatches() {
	for _, q := range m.queue.Remove(func(q *request) bool { return q.watches }) {
		m.abort(q, m.leaving())
	}
}

func (n *naming) withdraw(q *request) {
	q.ended = true
	n.m.dequeue(q)
	n.m.agenda.set(q, time.Time{})
	delete(n.m.requests, q.id)
	delete(n.m.handles, q.handle)
}
