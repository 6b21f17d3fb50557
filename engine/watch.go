package engine

import (
	"time"

	"kvferry/messages"
)

// A decode engine may reserve a request's pages only once prefill has begun it, which prefill shows by opening its room. Until then
// the request is a watch. It waits in the node's queue like any request that looks for its prefill, so the same inquiries ask about
// it, the same facts fail it, and prefill learns of that. But when prefill has the room, the watch ends without a trace, and
// the engine's Receive follows. That room compares the prompts, so the watch is only a hint.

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

func (n *naming) withdraw(q *request) {
	q.ended = true
	n.m.dequeue(q)
	n.m.agenda.set(q, time.Time{})
	delete(n.m.requests, q.id)
	delete(n.m.handles, q.handle)
}
