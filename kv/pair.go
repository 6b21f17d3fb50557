package kv

import (
	"fmt"
	"math"
	"slices"
)

// maxTokens bounds token positions, so that the sum of two positions cannot overflow.
const maxTokens = 1 << 40

// Box is a part of the logical space that one writer sends to one receiver.
type Box struct {
	Component string
	Layers    []int // in ascending order
	Heads     HeadRange
	RowBytes  uint64 // size of one row of one head
	// The rows to send form groups of Width consecutive rows, and a group begins every Step rows.
	// Start is the first row to send, and may lie in the middle of a group. Rows is the total number
	// of rows. Width is 1 unless CP ranks take turns of several rows. For a Slot component, these
	// fields refer to the rows of the slot.
	Start, Step, Rows, Width uint64
}

// Pair is the logical plan of what one writer sends to one receiver of a room. The plan is small,
// independent of page numbers, and identical on both sides. A Pair is read-only.
type Pair struct {
	Writer, Receiver Rank
	Prefix, Length   uint64 // the receiver needs the tokens [Prefix, Length)
	Meta             bool   // whether the writer also sends the metadata row
	Boxes            []Box  // empty if only the metadata row is sent

	moves                  []move
	tracks                 []track
	sourcePools            []Pool // the writer's pools
	targetPools            []Pool // the receiver's pools
	sourceSlots            uint32 // the smallest slot count among the plan's Slot tensors of group 0
	targetSlots            uint32
	sourceMeta, targetMeta MetaRows
}

// track is one sequence of rows to send. Components that keep the same rows in the same pages
// share their tracks.
type track struct {
	window         uint64
	rowTokens      uint32
	openRow        bool
	rows           rows
	source, target rowStore
}

// move describes a box and its memory layout on both sides.
type move struct {
	box            int
	heads          uint32 // the box's head count, or 1 if either side stores each head's pages separately
	track          int    // index into Pair.tracks; slotTrack for a Slot component
	rows           uint32
	groups         [2]uint32 // of a Slot component: the writer's and the receiver's
	source, target strides
	tensors        []tensorPair
}

// slotTrack is the track of Slot components.
const slotTrack = -1

// strides holds one side's page, row and head strides, in bytes. The field `step` is the distance
// between successive rows that are sent.
type strides struct{ page, row, head, step uint64 }

func stridesOf(s *Shard) strides {
	return strides{page: s.PageStride, row: s.RowStride, head: s.HeadStride, step: s.RowStride}
}

// tensorPair locates one layer of a move on both sides, by giving the position of the move's first
// head in row 0 of page 0.
type tensorPair struct {
	layer          int
	source, target placed
}

type placed struct {
	region uint32
	offset uint64
}

// Pair returns what the writer sends to the receiver on route r, when the receiver needs the tokens
// [prefix, length). If no rows are needed from that writer, the pair has only the metadata row, or
// is empty.
func (f *Fit) Pair(r Route, writer, receiver Rank, prefix, length uint64) (*Pair, error) {
	w, n, err := f.parties(r, writer, receiver)
	if err != nil {
		return nil, err
	}
	if err := checkSpan(prefix, length); err != nil {
		return nil, err
	}
	p := f.newPair(w, n, prefix, length)
	var writers []int
	f.boxes(r, n, func(b elected) {
		writers = insertSorted(writers, b.writer)
		if b.writer == w {
			p.add(b, f.atDecode(b.c), f.prefill.Engines[w].shard(b.c.Name), f.decode.Engines[n].shard(b.c.Name))
		}
	})
	p.Meta = f.metaWriter(r, n, writers) == w
	return p, nil
}

// Pairs returns the Pair for each of the receiver's Candidates, in roster order. It costs little
// more than one call of Pair.
func (f *Fit) Pairs(r Route, receiver Rank, prefix, length uint64) ([]*Pair, error) {
	_, n, err := f.parties(r, Rank{DP: r.PrefillDP}, receiver)
	if err != nil {
		return nil, err
	}
	if err := checkSpan(prefix, length); err != nil {
		return nil, err
	}
	var writers []int
	pairs := make(map[int]*Pair)
	pair := func(w int) *Pair {
		if pairs[w] == nil {
			pairs[w] = f.newPair(w, n, prefix, length)
			writers = insertSorted(writers, w)
		}
		return pairs[w]
	}
	f.boxes(r, n, func(b elected) {
		pair(b.writer).add(b, f.atDecode(b.c), f.prefill.Engines[b.writer].shard(b.c.Name), f.decode.Engines[n].shard(b.c.Name))
	})
	pair(f.metaWriter(r, n, writers)).Meta = true
	out := make([]*Pair, len(writers))
	for i, w := range writers {
		out[i] = pairs[w]
	}
	return out, nil
}

func checkSpan(prefix, length uint64) error {
	if prefix > length {
		return fmt.Errorf("prefix is %d, want at most the length %d", prefix, length)
	}
	if length > maxTokens {
		return fmt.Errorf("length is %d tokens, want at most %d", length, uint64(maxTokens))
	}
	return nil
}

// newPair returns a pair without boxes. w and n are the roster indices of the writer and the
// receiver.
func (f *Fit) newPair(w, n int, prefix, length uint64) *Pair {
	we, re := &f.prefill.Engines[w], &f.decode.Engines[n]
	return &Pair{
		Writer: we.Rank, Receiver: re.Rank, Prefix: prefix, Length: length,
		sourcePools: f.prefillPools[w], targetPools: f.decodePools[n],
		sourceSlots: math.MaxUint32, targetSlots: math.MaxUint32,
		sourceMeta: we.Meta, targetMeta: re.Meta,
	}
}

// parties returns the roster indices of the writer and the receiver.
func (f *Fit) parties(r Route, writer, receiver Rank) (w, n int, err error) {
	if !f.Compatible() {
		return 0, 0, fmt.Errorf("plan: the instances do not work together: %w", f.reasons[0])
	}
	if r.PrefillDP < 0 || r.PrefillDP >= f.prefill.DP {
		return 0, 0, fmt.Errorf("prefill dp rank is %d, want 0 to %d", r.PrefillDP, f.prefill.DP-1)
	}
	if r.DecodeDP < 0 || r.DecodeDP >= f.decode.DP {
		return 0, 0, fmt.Errorf("decode dp rank is %d, want 0 to %d", r.DecodeDP, f.decode.DP-1)
	}
	w, ok := f.prefill.index(writer)
	if !ok || writer.DP != r.PrefillDP {
		return 0, 0, fmt.Errorf("writer is %v, which is not a rank of prefill dp %d (pp %d cp %d tp %d)",
			writer, r.PrefillDP, f.prefill.PP, f.prefill.CP, f.prefill.TP)
	}
	n, ok = f.decode.index(receiver)
	if !ok || receiver.DP != r.DecodeDP {
		return 0, 0, fmt.Errorf("receiver is %v, which is not a rank of decode dp %d (pp %d cp %d tp %d)",
			receiver, r.DecodeDP, f.decode.PP, f.decode.CP, f.decode.TP)
	}
	return w, n, nil
}

// add appends an elected box to the pair, and locates the box's rows on both sides. A box without
// rows in this request is skipped. The argument `there` is the receiver's declaration of the component.
func (p *Pair) add(b elected, there *Component, source, target *Shard) {
	m := move{source: stridesOf(source), target: stridesOf(target)}
	if b.c.Kind == Slot {
		if b.c.needed(p.Length) {
			m.track, m.rows, m.groups = slotTrack, b.c.slotRows(), [2]uint32{b.c.Group, there.Group}
			if b.c.Group == 0 {
				p.sourceSlots = min(p.sourceSlots, source.fewest())
			}
			if there.Group == 0 {
				p.targetSlots = min(p.targetSlots, target.fewest())
			}
			p.send(b, m, sequence(0, uint64(m.rows), 0, 1, 1), source, target)
		}
		return
	}
	first, n := p.tracksOf(b.c, there, source, target)
	for m.track = first; m.track < first+n; m.track++ {
		t, m := &p.tracks[m.track], m
		m.source.step *= t.source.steps(t.rows)
		m.target.step *= t.target.steps(t.rows)
		p.send(b, m, t.rows, source, target)
	}
}

// send appends the Box and the moves for one row sequence of an elected box.
func (p *Pair) send(b elected, m move, sent rows, source, target *Shard) {
	m.box = len(p.Boxes)
	p.Boxes = append(p.Boxes, Box{
		Component: b.c.Name, Layers: b.layers, Heads: b.heads, RowBytes: b.c.HeadBytes,
		Start: sent.lo, Step: sent.step, Rows: sent.count(), Width: sent.width,
	})
	m.heads = uint32(b.heads.High - b.heads.Low)
	if source.HeadsOutside() || target.HeadsOutside() {
		m.heads = 1 // one move per head: a range's rows must lie within one page stride
	}
	for h := b.heads.Low; h < b.heads.High; h += int(m.heads) {
		m.tensors = tensorPairs(b.layers, h, source, target)
		p.moves = append(p.moves, m)
	}
}

// tensorPairs returns the position of the given head on both sides, for each of the given layers.
func tensorPairs(layers []int, head int, source, target *Shard) []tensorPair {
	out := make([]tensorPair, 0, len(layers))
	s, t := 0, 0
	for _, layer := range layers {
		for source.Layers[s].Layer < layer {
			s++
		}
		for target.Layers[t].Layer < layer {
			t++
		}
		from, to := &source.Layers[s], &target.Layers[t]
		out = append(out, tensorPair{
			layer:  layer,
			source: placed{from.Region, from.Offset + uint64(head-source.Heads.Low)*source.HeadStride},
			target: placed{to.Region, to.Offset + uint64(head-target.Heads.Low)*target.HeadStride},
		})
	}
	return out
}

// tracksOf returns the first index and the count of a Paged component's tracks, creating the tracks
// if necessary. There is one track per row sequence.
func (p *Pair) tracksOf(c, there *Component, source, target *Shard) (first, n int) {
	q := c.rowTokens()
	same := func(t track) bool {
		return t.source.ID() == c.pool() && t.target.ID() == there.pool() && t.rowTokens == q && t.openRow == c.OpenRow
	}
	if first = slices.IndexFunc(p.tracks, same); first >= 0 {
		for first+n < len(p.tracks) && same(p.tracks[first+n]) {
			n++
		}
		return first, n
	}
	t := track{
		window: c.Window, rowTokens: q, openRow: c.OpenRow,
		source: rowStoreOf(p.sourcePools, c, source), target: rowStoreOf(p.targetPools, there, target),
	}
	first = len(p.tracks)
	for _, t.rows = range common(c, t.source, t.target, p.Prefix, p.Length) {
		p.tracks = append(p.tracks, t)
	}
	return first, len(p.tracks) - first
}

// poolOf returns the pool with an ID. The pool must exist.
func poolOf(pools []Pool, id PoolID) Pool {
	return pools[slices.IndexFunc(pools, func(p Pool) bool { return p.ID() == id })]
}

// needed reports whether a request of the given length has state in a Slot component. With RowTokens
// above 1, the request has state only if its last group of tokens is incomplete.
func (c *Component) needed(length uint64) bool {
	return length > 0 && (c.rowTokens() == 1 || length%uint64(c.rowTokens()) > 0)
}
