package kv

import (
	"flag"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"

	"pgregory.net/rapid"
)

const canary = 0xC5

// fixture describes one room between two instances.
type fixture struct {
	fit            *Fit
	route          Route
	prefix, length uint64
	chunks         []Chunk // Source is not set
	source, target map[Rank]*Placement
}

func drawFixture(t *rapid.T) *fixture {
	s := &fixture{length: uint64(rapid.IntRange(1, 150).Draw(t, "length"))}
	s.prefix = uint64(rapid.IntRange(0, int(s.length)).Draw(t, "prefix"))
	m := drawModel(t)
	page := drawPage(t, m, "prefill")
	p := drawInstance(t, m, "prefill", page, s.length)
	if rapid.Bool().Draw(t, "another page size") {
		page = drawPage(t, m, "decode")
	}
	d := drawInstance(t, m, "decode", page, s.length)
	s.fit = Match(p, d)
	if !s.fit.Compatible() {
		t.Fatalf("two instances of one model do not fit: %v", s.fit.Reasons())
	}
	if rapid.Bool().Draw(t, "by position") {
		s.fit = s.fit.ByPosition()
	}
	s.route = drawRoute(t, s.fit)
	s.source, s.target = make(map[Rank]*Placement), make(map[Rank]*Placement)
	for _, r := range s.fit.Senders(s.route) {
		at := p.place(t, "prefill", r, 0, s.length)
		s.source[r] = &at
	}
	for _, r := range s.fit.Receivers(s.route) {
		at := d.place(t, "decode", r, s.prefix, s.length)
		s.target[r] = &at
	}
	s.chunks = drawChunks(t, s.length)
	return s
}

// drawChunks cuts a request into chunks, and some chunks into layers.
func drawChunks(t *rapid.T, length uint64) []Chunk {
	borders := []uint64{0, length}
	for range rapid.IntRange(0, 4).Draw(t, "borders") {
		borders = append(borders, uint64(rapid.IntRange(0, int(length)).Draw(t, "border")))
	}
	slices.Sort(borders)
	var out []Chunk
	for n := 0; n+1 < len(borders); n++ {
		c := Chunk{From: borders[n], To: borders[n+1], Last: n+2 == len(borders)}
		if rapid.IntRange(0, 2).Draw(t, "by layers") == 0 {
			cut := rapid.IntRange(1, 7).Draw(t, "layers done first")
			c.Layers, c.More = LayerRange{0, cut}, true
			out = append(out, c)
			c.Layers, c.More = LayerRange{cut, 1000}, false
		}
		out = append(out, c)
	}
	return out
}

// sources fills the prefill engines of the route with what they computed.
func (s *fixture) sources() map[Rank]memory {
	out := make(map[Rank]memory)
	for _, r := range s.fit.Senders(s.route) {
		n, _ := s.fit.prefill.index(r)
		e := &s.fit.prefill.Engines[n]
		mem := newMemory(e, 0x11)
		s.fit.prefill.rows(e, s.source[r], 0, s.length, func(c *Component, layer, head int, row uint64, region uint32, at uint64) {
			for b := range int(c.HeadBytes) {
				mem[region][at+uint64(b)] = cell(c.Name, layer, head, row, b)
			}
		})
		for b := range e.Meta.RowBytes {
			mem[e.Meta.Region][e.Meta.Offset+uint64(s.source[r].MetaRow)*e.Meta.RowBytes+b] = cell("meta", 0, 0, 0, int(b))
		}
		out[r] = mem
	}
	return out
}

// wanted uses the reference loop to compute a receiver's final memory, and the bytes that must be written.
func (s *fixture) wanted(e *Engine) (mem, needed memory) {
	mem, needed = newMemory(e, canary), newMemory(e, 0)
	s.fit.decode.rows(e, s.target[e.Rank], s.prefix, s.length, func(c *Component, layer, head int, row uint64, region uint32, at uint64) {
		o := s.fit.prefill.Model.component(c.Name)
		if o == nil { // a draft component that prefill lacks
			return
		}
		// Prefill lacks the rows before the prefill page in which the window starts.
		if c.Window > 0 && s.length > c.Window {
			page := uint32(0)
			for n := range s.fit.prefill.Engines {
				if s := s.fit.prefill.Engines[n].shard(c.Name); s != nil {
					page = s.PageTokens
				}
			}
			start := s.length - c.Window
			if c.Chunked {
				start = s.length / c.Window * c.Window
			}
			if row*uint64(c.rowTokens()) < s.fit.prefill.seenBy(o).floor(start, page) {
				return
			}
		}
		for b := range int(c.HeadBytes) {
			mem[region][at+uint64(b)] = cell(c.Name, layer, head, row, b)
			needed[region][at+uint64(b)]++
		}
	})
	for b := range min(e.Meta.RowBytes, s.fit.prefill.metaBytes(true)) {
		at := e.Meta.Offset + uint64(s.target[e.Rank].MetaRow)*e.Meta.RowBytes + b
		mem[e.Meta.Region][at] = cell("meta", 0, 0, 0, int(b))
		needed[e.Meta.Region][at]++
	}
	return mem, needed
}

// This is the package's central property. For any chunking, each receiver ends up with the bytes that the
// reference loop computes. Each byte is granted and written once, and no other byte changes. -rapid.checks
// sets the number of cases.
func TestPlanMovesExactlyTheNeededBytes(t *testing.T) {
	seeded(t)
	rapid.Check(t, func(t *rapid.T) {
		s := drawFixture(t)
		sources := s.sources()
		for _, receiver := range s.fit.Receivers(s.route) {
			s.checkReceiver(t, sources, receiver)
		}
	})
}

// seeded takes rapid's seed from -rapid.seed, else from KVFERRY_SEED, else at random. It logs the seed, so
// that a passing run can be repeated too.
func seeded(t *testing.T) {
	t.Helper()
	f, env := flag.Lookup("rapid.seed"), os.Getenv("KVFERRY_SEED")
	if old := f.Value.String(); old == "0" { // the flag is not set
		if env == "" {
			env = strconv.FormatUint(rand.Uint64()|1, 10)
		}
		if n, err := strconv.ParseUint(env, 10, 64); err != nil || n == 0 {
			t.Fatalf("KVFERRY_SEED is %q, want a whole number of at least 1", env)
		}
		if err := f.Value.Set(env); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Value.Set(old) })
	}
	t.Logf("-rapid.seed=%s -rapid.checks=%s", f.Value, flag.Lookup("rapid.checks").Value)
}

func (s *fixture) checkReceiver(t *rapid.T, sources map[Rank]memory, receiver Rank) {
	n, _ := s.fit.decode.index(receiver)
	e := &s.fit.decode.Engines[n]
	mem, granted := newMemory(e, canary), newMemory(e, 0)
	writers := s.fit.Writers(s.route, receiver, s.prefix, s.length)
	candidates := s.fit.Candidates(s.route, receiver)
	metas := 0
	for _, w := range s.fit.Senders(s.route) {
		p, err := s.fit.Pair(s.route, w, receiver, s.prefix, s.length)
		if err != nil {
			t.Fatal(err)
		}
		if named, sends := slices.Contains(writers, w), len(p.Boxes) > 0 || p.Meta; named != sends {
			t.Fatalf("writer %v to %v: named %v, sends %v", w, receiver, named, sends)
		} else if named && !slices.Contains(candidates, w) {
			t.Fatalf("writer %v to %v is none of the candidates %v", w, receiver, candidates)
		}
		if p.Meta {
			metas++
			if w != s.fit.MetaWriter(s.route, receiver) || w.PP != s.fit.prefill.PP-1 {
				t.Fatalf("%v writes the metadata row, want %v of the last stage", w, s.fit.MetaWriter(s.route, receiver))
			}
		}
		mine := newMemory(e, 0)
		s.grant(t, p, mine, granted)
		whole := s.move(t, p, sources[w], nil, mine, []Chunk{{To: s.length, Last: true}})
		parts := s.move(t, p, sources[w], mem, mine, s.chunks)
		compareMoves(t, whole, parts)
	}
	if metas != 1 {
		t.Fatalf("%d writers of the metadata row of %v, want 1", metas, receiver)
	}
	want, needed := s.wanted(e)
	for region := range want {
		if at := firstDifference(mem[region], want[region]); at >= 0 {
			t.Fatalf("receiver %v: region %d byte %d is %#x, want %#x", receiver, region, at, mem[region][at], want[region][at])
		}
		if at := firstDifference(granted[region], needed[region]); at >= 0 {
			t.Fatalf("receiver %v: region %d byte %d was granted %d times, want %d", receiver, region, at, granted[region][at], needed[region][at])
		}
	}
}

// grant counts how often each byte is granted. The argument `mine` holds the counts for this writer, and
// `all` holds the counts for all writers.
func (s *fixture) grant(t *rapid.T, p *Pair, mine, all memory) {
	ranges, err := p.Targets(s.target[p.Receiver])
	if err != nil {
		t.Fatal(err)
	}
	for i := range ranges {
		r := &ranges[i]
		if err := r.nests(); err != nil {
			t.Fatalf("range %+v: %v", r, err)
		}
		r.expand(func(at uint64) {
			for b := range r.Bytes {
				mine[r.Region][at+b]++
				all[r.Region][at+b]++
			}
		})
	}
}

type where struct {
	region uint32
	at     uint64
}

// move performs the copies of all chunks, and returns the source of each written byte.
func (s *fixture) move(t *rapid.T, p *Pair, from, to, granted memory, chunks []Chunk) map[where]where {
	moved := make(map[where]where)
	for _, c := range chunks {
		c.Source = *s.source[p.Writer]
		copies, err := p.Copies(c, s.target[p.Receiver])
		if err != nil {
			t.Fatal(err)
		}
		for i := range copies {
			c := &copies[i]
			c.expand(func(source, target uint64) {
				for b := range c.Bytes {
					dst, src := where{c.Target.Region, target + b}, where{c.Source.Region, source + b}
					if granted[dst.region][dst.at] != 1 {
						t.Fatalf("byte %v is written and was granted %d times: %+v", dst, granted[dst.region][dst.at], c)
					}
					if old, twice := moved[dst]; twice {
						t.Fatalf("byte %v is written twice, from %v and %v", dst, old, src)
					}
					moved[dst] = src
					value := from[src.region][src.at]
					if to != nil {
						to[dst.region][dst.at] = value
					}
				}
			})
		}
	}
	return moved
}

func compareMoves(t *rapid.T, whole, parts map[where]where) {
	if len(whole) != len(parts) {
		t.Fatalf("chunks move %d bytes, the whole plan %d", len(parts), len(whole))
	}
	for dst, src := range whole {
		if parts[dst] != src {
			t.Fatalf("byte %v comes from %v in the whole plan and from %v in chunks", dst, src, parts[dst])
		}
	}
}

func firstDifference(a, b []byte) int {
	for i := range a {
		if a[i] != b[i] {
			return i
		}
	}
	return -1
}

// Both sides compute the same digest from separate calls of Match. The digest depends on the rosters and the
// ranges.
func TestBothSidesAgree(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawFixture(t)
		other := Match(s.fit.prefill, s.fit.decode)
		if s.fit.byPosition {
			other = other.ByPosition()
		}
		for _, r := range s.fit.Receivers(s.route) {
			for _, w := range s.fit.Candidates(s.route, r) {
				a, _ := s.fit.Pair(s.route, w, r, s.prefix, s.length)
				b, _ := other.Pair(s.route, w, r, s.prefix, s.length)
				x, err := a.Targets(s.target[r])
				if err != nil {
					t.Fatal(err)
				}
				y, _ := b.Targets(s.target[r])
				for i := range y {
					y[i].Runs = slices.Clone(y[i].Runs) // decoded runs do not share memory
				}
				one, two := [32]byte{1}, [32]byte{2}
				if a.Digest(one, two, x) != b.Digest(one, two, y) {
					t.Fatalf("two digests of one plan: %+v", a)
				}
				if a.Digest(two, one, x) == b.Digest(one, two, y) {
					t.Fatal("the digest does not depend on the rosters")
				}
				if len(y) > 0 {
					y[0].Offset++
					if a.Digest(one, two, x) == b.Digest(one, two, y) {
						t.Fatal("the digest does not depend on the ranges")
					}
				}
			}
		}
	})
}
