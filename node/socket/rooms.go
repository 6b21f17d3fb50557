package socket

import (
	"cmp"
	"encoding/binary"
	"slices"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node/socket/api"
)

// rooms tracks the open rooms of one attachment and the pages that they may access.
type rooms struct {
	by    map[engine.Handle]*openRoom
	began uint64 // rooms opened so far
}

type openRoom struct {
	number uint64 // position in arrival order
	pages  []kv.PoolTable
}

func (r *rooms) has(h engine.Handle) bool { return r.by[h] != nil }

func (r *rooms) begin(h engine.Handle, pages []kv.PoolTable) {
	if r.by == nil {
		r.by = map[engine.Handle]*openRoom{}
	}
	r.began++
	r.by[h] = &openRoom{r.began, pages}
}

func (r *rooms) end(h engine.Handle) { delete(r.by, h) }

// all returns the rooms in arrival order.
func (r *rooms) all() []engine.Held {
	handles := make([]engine.Handle, 0, len(r.by))
	for h := range r.by {
		handles = append(handles, h)
	}
	slices.SortFunc(handles, func(a, b engine.Handle) int { return cmp.Compare(r.by[a].number, r.by[b].number) })
	out := make([]engine.Held, len(handles))
	for i, h := range handles {
		out[i] = engine.Held{Handle: h, Pages: r.by[h].pages}
	}
	return out
}

// held converts rooms to their protobuf form.
func held(rooms []engine.Held) []*api.Held {
	out := make([]*api.Held, len(rooms))
	for i, room := range rooms {
		out[i] = &api.Held{Handle: uint64(room.Handle)}
		for _, t := range room.Pages {
			if t.Window == engine.SlotsWindow { // the message has no field for slots
				continue
			}
			b := make([]byte, 0, 4*len(t.Pages))
			for _, page := range t.Pages {
				b = binary.LittleEndian.AppendUint32(b, page)
			}
			out[i].Pages = append(out[i].Pages, &api.Pages{Window: t.Window, Group: t.Group, FirstToken: t.First, Pages: b})
		}
	}
	return out
}
