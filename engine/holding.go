package engine

import (
	"maps"
	"slices"

	"kvferry/messages"
)

// Holding is a snapshot of what an engine holds. When the engine is at rest, every count except
// Records is back at its initial value.
type Holding struct {
	Engine      messages.Engine
	Prefill     bool
	PagesTotal  uint32 // summed over all pools
	PagesFree   uint32
	SlotsTotal  uint32 // 0 if the model has no state
	SlotsFree   uint32
	RowsTotal   uint32
	RowsFree    uint32
	Rooms       int
	Waiting     int
	Held        int // requests whose pages only the caller still holds
	Quarantined int // pages that no fence could free yet
	Unannounced int // decode: pages of rooms that prefill has not announced; ranks other than the decider count all rooms
	Records     int
	Pairs       []string // peer instances
}

// Hold returns the counts of the Router and the pools.
func (t *Router) Hold(p *Pools, waiting int) Holding {
	h := Holding{
		Engine: t.self, Prefill: t.prefill, RowsTotal: p.rows.Total(), RowsFree: p.rows.Free(),
		Rooms: len(t.Rooms), Waiting: waiting, Records: t.Records.Len(), Pairs: slices.Sorted(maps.Keys(t.Pairs)),
	}
	h.PagesFree, h.PagesTotal = p.Pages()
	if p.slots != nil {
		h.SlotsTotal, h.SlotsFree = p.slots.Total(), p.slots.Free()
	}
	return h
}

// Holding returns what the engine holds. In a naming engine only pages that rooms may write count as taken.
func (m *Machine) Holding() Holding {
	h := m.kind.holding()
	for _, q := range m.requests {
		if q.quarantined && !q.released {
			h.Quarantined += PagesOf(q.at)
		}
	}
	return h
}
