package kv

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// trip is a request between two deployments.
type trip struct {
	prefill, decode *Deployment
	prefix, length  uint64
	ends            []uint64 // where chunks end, ascending; one more ends at length
	cut             int      // if above 0, each chunk sends the layers below cut first
}

func (r trip) String() string {
	return fmt.Sprintf("tokens [%d,%d) in chunks to %v, layers cut at %d, from %+v to %+v", r.prefix, r.length, r.ends, r.cut, *r.prefill, *r.decode)
}

// chunks returns the chunks of the request. Their Source is not set.
func (r trip) chunks() []Chunk {
	var out []Chunk
	from := uint64(0)
	for _, to := range append(slices.Clone(r.ends), r.length) {
		if to > r.length || to < r.length && to <= from {
			continue
		}
		c := Chunk{From: from, To: to, Last: to == r.length}
		if r.cut > 0 {
			c.Layers, c.More = LayerRange{0, r.cut}, true
			out = append(out, c)
			c.Layers, c.More = LayerRange{r.cut, 1000}, false
		}
		out = append(out, c)
		from = to
		if to == r.length {
			break
		}
	}
	return out
}

// laidOut returns an instance with enough pages for a request, three slots and four metadata rows.
func laidOut(t *testing.T, d *Deployment, length uint64) *Instance {
	t.Helper()
	of := *d
	of.MetaRows, of.MetaRowBytes, of.Slots = 4, 24, 3
	i, reasons := of.Instance(uint32(length/uint64(d.PageTokens)) + 4)
	if len(reasons) > 0 {
		t.Fatalf("no instance: %v", reasons)
	}
	return i
}

// placementOf computes a rank's placement token by token, without Pool.Need. order selects ascending,
// descending or shuffled pages.
func (i *Instance) placementOf(e *Engine, prefix, length, order uint64) Placement {
	p := Placement{Slot: uint32(order+uint64(e.Rank.TP)) % 3, MetaRow: uint32(order+uint64(e.Rank.TP)) % 4}
	for n := range e.Shards {
		s := &e.Shards[n]
		c := i.Model.component(s.Component)
		if c.Kind != Paged || slices.ContainsFunc(p.Tables, func(t PoolTable) bool { return t.Window == c.Window }) {
			continue
		}
		from := prefix
		if c.Window > 0 && length > c.Window && prefix < length {
			from = i.floor(max(prefix, length-c.Window), s.PageTokens)
		}
		stripe := uint64(s.PageTokens)
		if i.Split.Turn() > 0 {
			stripe *= uint64(i.CP)
		}
		var stripes []uint64
		for token := from; token < length; token++ {
			mine := i.Split != PageRanges || i.owner(token, 1, s.PageTokens, length) == e.Rank.CP
			if k := token / stripe; mine && prefix < length && (len(stripes) == 0 || stripes[len(stripes)-1] != k) {
				stripes = append(stripes, k)
			}
		}
		table := PoolTable{Window: c.Window}
		if len(stripes) > 0 {
			table.First = stripes[0] * stripe
		}
		pages := countTo(int(s.Layers[0].Pages))
		switch order % 3 {
		case 0:
			pages = pages[1:]
		case 1:
			slices.Reverse(pages)
		default:
			rand.New(rand.NewPCG(order, uint64(e.Rank.TP))).Shuffle(len(pages), func(a, b int) { pages[a], pages[b] = pages[b], pages[a] })
		}
		table.Pages = pages[:len(stripes)]
		p.Tables = append(p.Tables, table)
	}
	slices.SortFunc(p.Tables, func(a, b PoolTable) int { return int(a.Window) - int(b.Window) })
	return p
}

// origin is the logical position of a row. The metadata row has the component "".
type origin struct {
	component   string
	layer, head int
	row         uint64
}

// labels mirrors an engine's regions with one unique number per byte: the row's number in the ledger
// times rowMost, plus the byte's offset in the row. Bytes outside any row are 0.
type labels [][]uint32

// rowMost is an upper bound on the bytes per row in these tests.
const rowMost = 64

func newLabels(e *Engine) labels {
	out := make(labels, len(e.RegionBytes))
	for n, size := range e.RegionBytes {
		out[n] = make([]uint32, size)
	}
	return out
}

// ledger assigns a unique number to each origin.
type ledger map[origin]uint32

func (l ledger) number(o origin) uint32 {
	if l[o] == 0 {
		l[o] = uint32(len(l)) + 1
	}
	return l[o]
}

// full uses the reference loop to label an engine's rows for the tokens [from, length). It skips rows
// for which the function `has` returns false.
func (l ledger) full(i *Instance, e *Engine, at *Placement, from, length uint64, has func(c *Component, row uint64) bool) labels {
	mem := newLabels(e)
	fill := func(region uint32, offset, bytes uint64, o origin) {
		label := l.number(o) * rowMost
		for n := range min(bytes, rowMost) {
			mem[region][offset+n] = label + uint32(n)
		}
	}
	i.rows(e, at, from, length, func(c *Component, layer, head int, row uint64, region uint32, offset uint64) {
		if has(c, row) {
			fill(region, offset, c.HeadBytes, origin{c.Name, layer, head, row})
		}
	})
	fill(e.Meta.Region, e.Meta.Offset+uint64(at.MetaRow)*e.Meta.RowBytes, e.Meta.RowBytes, origin{})
	return mem
}

// arrives transfers the request in three rooms. It checks each receiver against the reference loop, and that
// each byte is written once.
func (r trip) arrives(t *testing.T) {
	t.Helper()
	arrivesBetween(t, r, laidOut(t, r.prefill, r.length), laidOut(t, r.decode, r.length))
}

// arrivesBetween runs the checks of arrives on instances that need not come from deployments.
func arrivesBetween(t *testing.T, r trip, p, d *Instance) {
	t.Helper()
	fit := Match(p, d)
	if !fit.Compatible() {
		t.Fatalf("%v: not compatible: %v", r, fit.Reasons())
	}
	l := make(ledger)
	for room := range uint64(3) {
		s := &fixture{
			fit: fit, route: Route{PrefillDP: int(room) % p.DP, DecodeDP: int(room+1) % d.DP, Room: room},
			prefix: r.prefix, length: r.length, chunks: r.chunks(),
			source: map[Rank]*Placement{}, target: map[Rank]*Placement{},
		}
		sources := make(map[Rank]labels)
		for n := range p.Engines {
			e := &p.Engines[n]
			at := p.placementOf(e, 0, r.length, room+1)
			s.source[e.Rank] = &at
			sources[e.Rank] = l.full(p, e, &at, 0, r.length, func(*Component, uint64) bool { return true })
		}
		for n := range d.Engines {
			e := &d.Engines[n]
			if e.Rank.DP != s.route.DecodeDP {
				continue
			}
			at := d.placementOf(e, r.prefix, r.length, room)
			s.target[e.Rank] = &at
			due := l.full(d, e, &at, r.prefix, r.length, s.sent)
			if err := s.arrivesAt(e, sources, due); err != nil {
				t.Fatalf("room %d, receiver %v: %v\n%v", room, e.Rank, err, r)
			}
		}
	}
}

// sent reports whether prefill holds a row. In a windowed component, prefill lacks the rows before the
// prefill page in which the window starts.
func (s *fixture) sent(c *Component, row uint64) bool {
	if s.fit.prefill.Model.component(c.Name) == nil {
		return false
	}
	for n := range s.fit.prefill.Engines {
		if h := s.fit.prefill.Engines[n].shard(c.Name); h != nil && c.Window > 0 && s.length > c.Window {
			return row >= s.fit.prefill.floor(s.length-c.Window, h.PageTokens)
		}
	}
	return true
}

// arrivesAt transfers the request to one receiver, and compares its memory with the expected labels, `due`.
func (s *fixture) arrivesAt(e *Engine, sources map[Rank]labels, due labels) error {
	mem := newLabels(e)
	for n := range s.fit.prefill.Engines {
		w := s.fit.prefill.Engines[n].Rank
		if w.DP != s.route.PrefillDP {
			continue
		}
		p, err := s.fit.Pair(s.route, w, e.Rank, s.prefix, s.length)
		if err != nil {
			return err
		}
		targets, err := p.Targets(s.target[e.Rank])
		if err != nil {
			return err
		}
		granted, left := newLabels(e), 0
		for k := range targets {
			g := &targets[k]
			g.expand(func(at uint64) {
				for b := range g.Bytes {
					granted[g.Region][at+b]++
					left++
				}
			})
		}
		for _, c := range s.chunks {
			c.Source = *s.source[w]
			copies, err := p.Copies(c, s.target[e.Rank])
			if err != nil {
				return err
			}
			for k := range copies {
				moved, err := copies[k].carry(sources[w], mem, granted)
				if err != nil {
					return fmt.Errorf("writer %v: %w: %+v", w, err, copies[k])
				}
				left -= moved
			}
		}
		if left != 0 {
			return fmt.Errorf("writer %v: %d bytes were granted and not written", w, left)
		}
	}
	for region := range due {
		for at, want := range due[region] {
			if got := mem[region][at]; got != want {
				return fmt.Errorf("region %d byte %d holds byte %d of ledger row %d, want byte %d of ledger row %d (row 0 means unwritten)",
					region, at, got%rowMost, got/rowMost, want%rowMost, want/rowMost)
			}
		}
	}
	return nil
}

// carry performs a copy, and returns the number of bytes moved.
func (c *Copy) carry(from, to, granted labels) (moved int, err error) {
	c.expand(func(source, target uint64) {
		s, d := from[c.Source.Region], to[c.Target.Region]
		if err == nil && (source+c.Bytes > uint64(len(s)) || target+c.Bytes > uint64(len(d))) {
			err = fmt.Errorf("a row copied from source byte %d to target byte %d exceeds the source or target region", source, target)
		}
		for b := uint64(0); err == nil && b < c.Bytes; b++ {
			if n := granted[c.Target.Region][target+b]; n != 1 {
				err = fmt.Errorf("byte %d is written and was granted %d times", target+b, n)
			} else if s[source+b] == 0 {
				err = fmt.Errorf("byte %d comes from byte %d, which is not of the request", target+b, source+b)
			} else if d[target+b] != 0 {
				err = fmt.Errorf("byte %d is written twice", target+b)
			}
			d[target+b] = s[source+b]
			moved++
		}
	})
	return moved, err
}
