package kv

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	// smallRow is the row size, in bytes, below which the overhead per row costs more than the
	// payload: a NIC sends at most a few hundred million messages per second, and a CPU core sends
	// far fewer messages. A row here is one contiguous copy (Copy.Bytes), which may cover several
	// heads and tokens.
	smallRow = 512

	// unevenLoad is the busiest writer's load, in percent of the average, above which a warning is
	// issued. This threshold tolerates stages that differ by a layer.
	unevenLoad = 150

	// loadTokens and loadRooms define the sample requests for estimating the load. loadTokens is the
	// length of a long prompt. If several ranks hold the same data, the room number selects the
	// writer. In practice, loadRooms rooms are enough to select each of those ranks.
	loadTokens = 8192
	loadRooms  = 64

	// loadPairs limits the total number of pairs that the load estimate examines. That many pairs
	// take half a second. For larger deployments the estimate samples fewer rooms, but at least one
	// room.
	loadPairs = 1 << 17
)

// Warnings returns the avoidable costs of a compatible pair of instances, in a deterministic order:
// small rows, writers that send far more than other writers, and page sizes that force every page to
// be split. Warnings returns nil if the instances are incompatible.
func (f *Fit) Warnings() []Reason {
	if !f.Compatible() {
		return nil
	}
	w := &warner{Fit: f.byRoom()} // so that the rooms of one decode DP rank show the load of all
	w.rows()
	w.pages()
	w.load()
	return sortReasons(w.warnings)
}

// warner collects the warnings of a fit.
type warner struct {
	*Fit
	warnings []Reason
}

func (f *warner) warn(field, component, prefill, decode, format string, a ...any) {
	f.warnings = append(f.warnings, Reason{Field: field, Component: component, Prefill: prefill, Decode: decode, Text: fmt.Sprintf(format, a...)})
}

// rows warns of components that are sent in rows of fewer than smallRow bytes.
func (f *warner) rows() {
	small := make(map[string]uint64) // smallest row size in bytes, by component
	whole := make(map[string]uint64) // bytes per page segment, in the move that has the smallest rows
	for _, r := range f.Receivers(Route{}) {
		pairs, err := f.Pairs(Route{}, r, 0, loadTokens)
		if err != nil {
			return
		}
		for _, p := range pairs {
			for i := range p.moves {
				m := &p.moves[i]
				if m.track == slotTrack {
					continue // state is sent only once per request
				}
				box := &p.Boxes[m.box]
				if bytes, all := p.rowBytes(m); bytes < smallRow && (small[box.Component] == 0 || bytes < small[box.Component]) {
					small[box.Component], whole[box.Component] = bytes, all
				}
			}
		}
	}
	for n := range f.components {
		c := &f.components[n]
		bytes := small[c.Name]
		if bytes == 0 {
			continue
		}
		names := []string{c.Name}
		for k := n + 1; k < len(f.components); k++ { // components with the same row size share one warning
			if o := f.components[k].Name; small[o] == bytes {
				names = append(names, o)
				small[o] = 0
			}
		}
		advice := "start both sides with the same tp, cp and layout, or with layout hnd"
		if whole[c.Name] == bytes {
			advice = "larger pages make longer rows"
		}
		f.warn("row_bytes", strings.Join(names, ", "), rowOrder(f.prefill, c), rowOrder(f.decode, c),
			"rows of `%s` are %d bytes, and rows below %d are slow to copy: %s", strings.Join(names, "`, `"), bytes, smallRow, advice)
	}
}

// rowBytes considers the longest segment of a move that fits in one page on both sides. It
// returns the size of each contiguous copy in that segment, and the segment's total size.
func (p *Pair) rowBytes(m *move) (bytes, all uint64) {
	t := &p.tracks[m.track]
	count := min(uint64(t.source.pageRows)/t.source.steps(t.rows), uint64(t.target.pageRows)/t.target.steps(t.rows))
	if t.rows.width > 1 {
		count = min(count, t.rows.width)
	}
	box := &p.Boxes[m.box]
	r := rowsOf(uint32(max(1, count)), m.heads, box.RowBytes, m.source, m.target)
	return r.bytes, max(1, count) * uint64(m.heads) * box.RowBytes
}

// rowOrder describes how the first engine that holds a component lays out that component's rows.
func rowOrder(i *Instance, c *Component) string {
	for n := range i.Engines {
		if s := i.Engines[n].shard(c.Name); s != nil {
			return fmt.Sprintf("heads %s, row_stride %d, head_stride %d", s.Heads, s.RowStride, s.HeadStride)
		}
	}
	return ""
}

// pages warns of page sizes where neither side's size divides the other side's size.
func (f *warner) pages() {
	seen := make(map[[2]uint32]bool)
	for n := range f.components {
		c := &f.components[n]
		if c.Kind != Paged {
			continue
		}
		p, d := f.prefill.pageOf(c.Name), f.decode.pageOf(c.Name)
		if g := gcd(p, d); g < min(p, d) && !seen[[2]uint32{p, d}] {
			seen[[2]uint32{p, d}] = true // pools of other windows may have the same page sizes
			f.warn("page_tokens", c.Name, strconv.Itoa(int(p)), strconv.Itoa(int(d)),
				"pages of %d tokens on prefill and %d on decode do not divide one another: every page is cut, into pieces of as little as %d tokens: use page sizes of which one divides the other",
				p, d, g)
		}
	}
}

// pageOf returns the page size of a component.
func (i *Instance) pageOf(component string) uint32 {
	for n := range i.Engines {
		if s := i.Engines[n].shard(component); s != nil {
			return s.PageTokens
		}
	}
	return 1
}

// load warns of a writer that sends far more bytes than the average sender.
func (f *warner) load() {
	senders := f.Senders(Route{})
	sent := make([]uint64, len(senders))
	total := uint64(0)
	receivers := f.Receivers(Route{})
	rooms, seen := min(loadRooms, 4*len(senders)), 0
	for room := 0; room < rooms && (room == 0 || seen+seen/room <= loadPairs); room++ {
		for _, r := range receivers {
			pairs, err := f.Pairs(Route{Room: uint64(room)}, r, 0, loadTokens)
			if err != nil {
				return
			}
			seen += len(pairs)
			for _, p := range pairs {
				n, _ := slices.BinarySearchFunc(senders, p.Writer, Rank.Compare)
				sent[n] += p.Bytes()
				total += p.Bytes()
			}
		}
	}
	busiest := 0
	for n := range sent {
		if sent[n] > sent[busiest] {
			busiest = n
		}
	}
	if mean := total / uint64(len(senders)); sent[busiest]*100 > mean*unevenLoad {
		f.warn("parallel", "", senders[busiest].String(), "",
			"prefill rank (%v) sends %d %% of the bytes of a request of %d tokens, but the average of the %d prefill ranks is %d %%, so this rank delays the request: even out pp_layers, or the layers of the components",
			senders[busiest], sent[busiest]*100/total, loadTokens, len(senders), 100/len(senders))
	}
}

// Bytes returns the number of bytes that the pair sends for a request, without the metadata row.
func (p *Pair) Bytes() uint64 {
	n := uint64(0)
	for _, b := range p.Boxes {
		n += uint64(len(b.Layers)) * uint64(b.Heads.High-b.Heads.Low) * b.RowBytes * b.Rows
	}
	return n
}
