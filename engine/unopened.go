package engine

import (
	"slices"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transfer"
)

// A prefill room is unopened from decode's first message until its caller comes. Later grants, and later parts of a grant,
// go straight to the room. So a naming engine reserves memory for all of them when it sees the first message.

// takesUnopened reports whether the limits allow another unopened room.
func (m *Machine) takesUnopened() bool {
	hasMemory := m.unopened < unopenedLeast || m.reserved < unopenedBytesMost
	return m.unopened < m.config.Limits.UnopenedRooms && len(m.Rooms) < m.config.Limits.Rooms && hasMemory
}

// addUnopened adds the room for a first message.
func (m *Machine) addUnopened(a Arrival) *entry {
	r := m.addRoom(a.ID, nil)
	if m.naming() {
		r.reserved = roomBytes + m.grantBytes(a)
		m.reserved += r.reserved
	}
	return r
}

// endUnopened stops counting a room that gets its caller, or ends without one.
func (m *Machine) endUnopened(r *entry) {
	m.unopened--
	m.reserved -= r.reserved
}

// grantBytes returns the memory for all grants of a message's room, however scattered their pages are.
func (m *Machine) grantBytes(a Arrival) (bytes int) {
	p := m.Pairs[a.From.Instance]
	prompt, ok := a.Body.(interface{ GetLength() uint64 }) // a grant or an excuse; other first messages fail the room
	if p == nil || !ok {
		return 0
	}
	route := kv.Route{PrefillDP: m.self.Rank.DP, DecodeDP: a.From.Rank.DP, Room: a.ID.Room}
	for _, receiver := range p.Fit.Receivers(route) {
		if !slices.Contains(p.Fit.Candidates(route, receiver), m.self.Rank) {
			continue
		}
		bytes += tensorBytes * tensorCount(m.config.Layout, m.self.Rank)
		var prefix uint64 // each rank has its own
		if grant, ok := a.Body.(*messages.Grant); ok && receiver == a.From.Rank {
			prefix = grant.GetPrefix()
		}
		for _, pool := range p.Fit.Decode().Pools(receiver) {
			_, pages := pool.Need(prefix, min(prompt.GetLength(), transfer.LengthMost))
			bytes += pageBytes * pages
		}
	}
	return bytes
}

func tensorCount(layout *kv.Instance, rank kv.Rank) (n int) {
	i := slices.IndexFunc(layout.Engines, func(e kv.Engine) bool { return e.Rank == rank })
	for _, s := range layout.Engines[i].Shards {
		n += len(s.Layers)
	}
	return n
}
