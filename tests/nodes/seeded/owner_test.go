package seeded_test

import (
	"kvferry/actors"
	"kvferry/kv"
	"kvferry/transport/rdma"
)

// owners tracks which caller last got each row of an engine. If pages are reused too early, a room reads
// or writes the rows of another caller.
type owners struct {
	regions [][]uint16 // [region][offset/8] is 1 + the owner's index in callers, or 0; rows begin at least 8 bytes apart
	callers []*caller
}

// engineRegion identifies a memory region of an engine.
type engineRegion struct {
	at     *attachment
	region uint32
}

// give records a caller as the owner of its pages.
func (a *attachment) give(l *caller, at kv.Placement) {
	if a.owners.regions == nil {
		for _, m := range a.Memory {
			a.owners.regions = append(a.owners.regions, make([]uint16, m.Len()/8+1))
		}
	}
	a.owners.callers = append(a.owners.callers, l)
	number := uint16(len(a.owners.callers))
	mark := func(r kv.Row) { a.owners.regions[r.Region][r.Offset/8] = number }
	a.Layout.EachRow(a.Rank, &at, 0, l.length, mark) // only rows that have pages
	a.Layout.EachState(a.Rank, at.Slot, l.length, mark)
}

// ownerOf returns the owner of the row at offset, or nil if it has none.
func (s engineRegion) ownerOf(offset uint64) *caller {
	if s.at == nil || s.at.owners.regions == nil {
		return nil
	}
	if n := s.at.owners.regions[s.region][offset/8]; n > 0 {
		return s.at.owners.callers[n-1]
	}
	return nil
}

// note reads a node's messages to record the engine of each region ID and the room of each grant ID.
func (p *process) note(id string, message any) {
	switch m := message.(type) {
	case *actors.MemoryRegistered:
		for _, s := range p.slots {
			if a := s.engine; a != nil && a.pid != nil && a.pid.Id == id {
				for i, r := range m.Regions {
					p.regions[rdma.RegionID(r.Keys[0].Region)] = engineRegion{a, uint32(i)}
				}
			}
		}
	case *actors.InstallGrant:
		p.run.grants[m.Grant] = m.Room
	}
}

// checkWrite requires a write to touch only its own room's pages, when it is read and when it lands.
func (d *run) checkWrite(w *rdma.Write, nic string, source bool) {
	room := d.grants[w.Grant]
	for _, h := range d.hosts {
		if h.name != nic || h.process == nil {
			continue
		}
		for i := range w.Copies {
			place, what := &w.Copies[i].Target, "lands in"
			if source {
				place, what = &w.Copies[i].Source, "reads"
			}
			at := h.process.regions[place.Region]
			for rows := rdma.RowsOf(&w.Copies[i]); rows.Next(); {
				offset := rows.Target
				if source {
					offset = rows.Source
				}
				if l := at.ownerOf(offset); l != nil && l.id != room {
					d.fail("a write of room %s %s pages that belong to %s", room, what, l.name)
					return
				}
			}
		}
	}
}
