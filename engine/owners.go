package engine

import (
	"fmt"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
)

// Region locates a region of an engine in a file. Device and Inode identify the file, regardless of how
// the file is opened or mapped.
type Region struct{ Device, Inode, Offset uint64 }

// Memory is the memory that one attachment of an engine uses.
type Memory struct {
	engine  messages.Engine
	naming  bool
	extents []Span

	// SharesAs is the role of an engine that may share its memory with one of the other role, if that
	// sets SharesAs too. Prefill only reads, so the two cannot overwrite each other.
	SharesAs messages.Role
}

// Span is the bytes [From, To) of a file.
type Span struct {
	File     [2]uint64 // device and inode
	From, To uint64
	Region   uint32
}

func (a Span) overlaps(b Span) bool { return a.File == b.File && a.From < b.To && b.From < a.To }

// MemoryOf returns the memory of an engine: its metadata rows, and each tensor from its first byte to its last.
func MemoryOf(id messages.Engine, naming bool, layout *kv.Instance, regions []Region) *Memory {
	m := &Memory{engine: id, naming: naming}
	add := func(region uint32, from, to uint64) {
		if int(region) < len(regions) && from < to {
			r := regions[region]
			m.extents = append(m.extents, Span{[2]uint64{r.Device, r.Inode}, r.Offset + from, r.Offset + to, region})
		}
	}
	components := map[string]kv.Component{}
	for _, c := range layout.Model.Components {
		components[c.Name] = c
	}
	for _, e := range layout.Engines {
		if e.Rank != id.Rank {
			continue
		}
		add(e.Meta.Region, e.Meta.Offset, e.Meta.Offset+uint64(e.Meta.Rows)*e.Meta.RowBytes)
		for _, s := range e.Shards {
			c := components[s.Component]
			rows := max(1, c.SlotRows, s.PageTokens/max(1, c.RowTokens))
			for _, t := range s.Layers {
				add(t.Region, t.Offset, s.RowOffset(t, t.Pages-1, rows-1, s.Heads.High-1)+c.HeadBytes)
			}
		}
	}
	return m
}

// Without returns the bytes of m that belong to no Memory in others.
func (m *Memory) Without(others ...*Memory) []Span {
	left := slices.Clone(m.extents)
	for _, other := range others {
		for _, b := range other.extents {
			for i, a := range left { // the loop need not visit the spans that it appends: the appended spans start where b ends
				if a.overlaps(b) {
					left[i].To, a.From = b.From, b.To
					left = append(left, a)
				}
			}
			left = slices.DeleteFunc(left, func(a Span) bool { return a.From >= a.To })
		}
	}
	return left
}

// Conflict returns an error if two engines share a byte. If other is m, Conflict compares m's regions
// with each other.
func (m *Memory) Conflict(other *Memory) error {
	for _, a := range m.extents {
		if i := slices.IndexFunc(other.extents, func(b Span) bool { return a.overlaps(b) && (other != m || a.Region != b.Region) }); i >= 0 {
			return fmt.Errorf("memory[%d] of engine %s: got bytes that belong to memory[%d] of engine %s, want memory that nothing else uses",
				a.Region, m.engine, other.extents[i].Region, other.engine)
		}
	}
	return nil
}

// Owners gives each byte of a node's memory to one engine. Two engines on the same bytes would give
// out the same pages and overwrite each other without an error. The zero value is ready to use.
type Owners struct{ all []*Memory }

// Claim makes an engine the owner of its memory. On a conflict it returns the current owner and an error.
//
// A naming engine may share memory with its own earlier attachment, because Naming.Held blocks the
// pages that are still in use.
func (o *Owners) Claim(m *Memory) (messages.Engine, error) {
	for _, other := range append([]*Memory{m}, o.all...) {
		if other != m && m.naming && other.naming && m.engine.Instance == other.engine.Instance && m.engine.Rank == other.engine.Rank {
			continue
		}
		if m.SharesAs != 0 && other.SharesAs != 0 && m.SharesAs != other.SharesAs {
			continue
		}
		if err := m.Conflict(other); err != nil {
			return other.engine, err
		}
	}
	o.all = append(o.all, m)
	return m.engine, nil
}

// Release ends the claim of an engine. Call Release only when nothing can touch the memory any more.
func (o *Owners) Release(e messages.Engine) {
	o.all = slices.DeleteFunc(o.all, func(m *Memory) bool { return m.engine == e })
}
