package engine

import (
	"cmp"

	"kvferry/messages"
	"kvferry/transfer"
)

func (m *Machine) onPooledCall(call Event) {
	switch c := call.(type) {
	case *OpenSend:
		m.openPooled(true, &request{
			id: c.Room, handle: c.Handle, prompt: transfer.Prompt{Length: c.Tokens, Limit: c.Wait}, onOpened: c.Opened, onEnded: c.Ended,
			label: c.Label,
		})
	case *OpenReceive:
		m.openPooled(false, &request{
			id: c.Room, handle: c.Handle, prompt: transfer.Prompt{Length: c.Length, Limit: c.Wait}, onOpened: c.Opened, onEnded: c.Ended,
			from: Prefill{Instance: c.Prefill, DP: c.PrefillDP}, prefix: c.Prefix, label: c.Label,
		})
	case *SendChunk:
		if q := m.requests[c.Room]; q != nil && q.handle == c.Handle && q.taken && !q.released && m.prefill {
			m.onPooledChunk(q, c)
		}
	case *AbortRoom:
		if q := m.requests[c.Room]; q != nil && q.handle == c.Handle {
			m.abort(q, m.cause(messages.CauseKind_CAUSE_ABORTED, "%s", c.Reason))
		}
	case *FreePages:
		if q := m.requests[c.Room]; q != nil && q.handle == c.Handle && q.taken {
			q.freed = true
			m.settle(q)
		}
	}
}

// openPooled queues a request for pages, or refuses it.
func (m *Machine) openPooled(send bool, q *request) {
	q.prompt.Limit = min(cmp.Or(max(q.prompt.Limit, 0), m.config.Limits.Wait), m.config.Rooms.WaitMax)
	if cause := m.badCall(send, q); cause != nil {
		m.refuse(q, cause)
	} else if m.admit(q, m.neverServed(q)) {
		m.enqueue(q)
	}
}

// badCall returns why a call is invalid, or nil. Refusing an invalid call does not affect the room that
// the call names.
func (m *Machine) badCall(send bool, q *request) *messages.Cause {
	const protocol = messages.CauseKind_CAUSE_PROTOCOL
	switch other := m.requests[q.id]; {
	case !m.attached:
		return m.cause(messages.CauseKind_CAUSE_DETACHED, "engine %s takes no rooms: it is not attached", m.self)
	case send != m.prefill:
		return m.wrongRole()
	case !send && q.from.Instance == "":
		return m.cause(protocol, "prefill is \"\", want the name of an instance")
	case other != nil && other.ended && other.released:
		return m.cause(protocol, "the pages of room %s were not freed", q.id)
	case other != nil, m.spent(q.id):
		return m.cause(protocol, "room %s is open already", q.id)
	}
	return nil
}

// neverServed returns why a request cannot even wait for pages, or nil.
func (m *Machine) neverServed(q *request) *messages.Cause {
	length, most := q.prompt.Length, uint64(transfer.LengthMost)
	switch bad := length == 0 || length > most || q.prefix > length; {
	case bad && m.prefill:
		return m.cause(messages.CauseKind_CAUSE_BAD_CHUNK, "tokens is %d, want 1 to %d", length, most)
	case bad:
		return m.cause(messages.CauseKind_CAUSE_BAD_CHUNK, "prefix is %d and length %d, want a length of 1 to %d and a prefix of at most the length", q.prefix, length, most)
	case q.from.DP < 0:
		return m.cause(messages.CauseKind_CAUSE_PROTOCOL, "prefill dp rank is %d, want at least 0", q.from.DP)
	case m.queue.Len() >= m.config.Limits.Waiting:
		return m.cause(messages.CauseKind_CAUSE_NO_CAPACITY, "%d callers wait for pages already, the limit is %d", m.queue.Len(), m.config.Limits.Waiting)
	}
	if why := m.pools.TooLarge(q.prefix, length); why != "" {
		return m.cause(messages.CauseKind_CAUSE_NO_CAPACITY, "%s", why)
	}
	return nil
}

func (m *Machine) onPooledChunk(q *request, c *SendChunk) {
	const bad = messages.CauseKind_CAUSE_BAD_CHUNK
	switch length := q.prompt.Length; {
	case q.tokens == length:
		m.abort(q, m.cause(bad, "chunk ends at token %d, want none: all %d tokens are sent already", c.To, length))
	case c.To <= q.tokens || c.To > length:
		m.abort(q, m.cause(bad, "chunk ends at token %d, want more than %d and at most %d", c.To, q.tokens, length))
	case !c.Whole && c.Layers < 1:
		m.abort(q, m.cause(bad, "chunk has %d computed layers, want at least 1", c.Layers))
	default:
		if c.Whole && c.To == length {
			m.emit(StampMeta{q.at.MetaRow, q.id})
		}
		m.sendChunk(q, transfer.Chunk{From: q.tokens, To: c.To, Layers: c.Layers, Source: q.at, Last: c.To == length})
	}
}
