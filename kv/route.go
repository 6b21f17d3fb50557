package kv

import "slices"

// Route holds the inputs for electing the writers of a room: the prefill DP rank that computes the
// request, the decode DP rank that receives the request, and the room's number.
type Route struct {
	PrefillDP, DecodeDP int
	Room                uint64
}

// Receivers returns the engines of the route's decode DP rank in roster order. The first engine is
// the decider. Receivers returns nil if the DP rank is out of range.
func (f *Fit) Receivers(r Route) []Rank { return f.decode.ranksOf(r.DecodeDP) }

// Senders returns all engines of the route's prefill DP rank in roster order. It returns nil if the
// DP rank is out of range.
func (f *Fit) Senders(r Route) []Rank { return f.prefill.ranksOf(r.PrefillDP) }

func (i *Instance) ranksOf(dp int) []Rank {
	lo, hi, ok := i.dpRange(dp)
	if !ok {
		return nil
	}
	out := make([]Rank, 0, hi-lo)
	for n := lo; n < hi; n++ {
		out = append(out, i.Engines[n].Rank)
	}
	return out
}

// dpRange returns the roster indices [lo, hi) of a DP rank's engines.
func (i *Instance) dpRange(dp int) (lo, hi int, ok bool) {
	if dp < 0 || dp >= i.DP {
		return 0, 0, false
	}
	lo, hi = dp*i.perDP(), (dp+1)*i.perDP()
	return lo, hi, hi <= len(i.Engines)
}

// index returns a rank's index in the roster of a valid instance.
func (i *Instance) index(r Rank) (int, bool) {
	if r.DP < 0 || r.DP >= i.DP || r.PP < 0 || r.PP >= i.PP || r.CP < 0 || r.CP >= i.CP || r.TP < 0 || r.TP >= i.TP {
		return 0, false
	}
	return ((r.DP*i.PP+r.PP)*i.CP+r.CP)*i.TP + r.TP, true
}

// elect chooses one of n equivalent writers. Both sides make the same choice. The choice varies with
// the receiver and the room, which spreads the load over all n writers. The argument `ordinal` is
// the receiver's index within its DP rank.
func elect(ordinal int, room uint64, n int) int {
	return int((uint64(ordinal)%uint64(n) + room%uint64(n)) % uint64(n))
}

// elected is a box that a receiver needs, with the writer chosen for that box. The box covers only
// the rows that this writer keeps.
type elected struct {
	writer int // index into the prefill roster
	c      *Component
	layers []int // ascending
	heads  HeadRange
}

// boxes visits every box that the receiver (an index into the decode roster) needs, with the
// elected writer. Layers and heads with the same holders form one box, so that a plan stays
// small.
func (f *Fit) boxes(r Route, receiver int, visit func(elected)) {
	e := &f.decode.Engines[receiver]
	ordinal := receiver - r.DecodeDP*f.decode.perDP()
	for n := range f.components {
		c := &f.components[n]
		s := e.shard(c.Name)
		if s == nil {
			continue
		}
		for _, part := range f.held[r.PrefillDP][n] {
			for _, class := range part.near(s.Layers[0].Layer, s.Layers[len(s.Layers)-1].Layer) {
				layers := s.layersIn(class.layers)
				if len(layers) == 0 {
					continue
				}
				for _, sp := range class.spansOf(s.Heads) {
					heads, _ := sp.heads.intersect(s.Heads)
					could := f.eligible(sp.holders, e.Rank, c, s)
					visit(elected{could[elect(ordinal, r.Room, len(could))], c, layers, heads})
				}
			}
		}
	}
}

// place returns the receiver's index in the decode roster. It returns false if the rank is not a
// receiver of the route. It also returns false if the instances are incompatible.
func (f *Fit) place(r Route, receiver Rank) (int, bool) {
	if !f.Compatible() || receiver.DP != r.DecodeDP || r.PrefillDP < 0 || r.PrefillDP >= f.prefill.DP {
		return 0, false
	}
	return f.decode.index(receiver)
}

// Candidates returns, in roster order, all engines that may write to the receiver, including the
// metadata writer. Which candidates do write depends on the tokens that the receiver needs: see
// Writers. Candidates returns nil if the rank is not a receiver of the route.
func (f *Fit) Candidates(r Route, receiver Rank) []Rank {
	n, ok := f.place(r, receiver)
	if !ok {
		return nil
	}
	writers := f.dataWriters(r, n)
	return f.prefill.ranks(insertSorted(writers, f.metaWriter(r, n, writers)))
}

// Writers returns the Candidates that write to the receiver when the receiver needs the tokens
// [prefix, length) of a request. The MetaWriter is always included, even if the instances keep no
// metadata rows. Every other writer sends at least one row or the request's state.
func (f *Fit) Writers(r Route, receiver Rank, prefix, length uint64) []Rank {
	n, ok := f.place(r, receiver)
	if !ok {
		return nil
	}
	candidates := f.dataWriters(r, n)
	writers := []int{f.metaWriter(r, n, candidates)}
	f.boxes(r, n, func(b elected) {
		if _, found := slices.BinarySearch(writers, b.writer); found {
			return
		}
		if b.c.Kind == Slot {
			if b.c.needed(length) {
				writers = insertSorted(writers, b.writer)
			}
			return
		}
		source, target := rowStore{Pool: poolOf(f.prefillPools[b.writer], b.c.pool())}, rowStore{Pool: poolOf(f.decodePools[n], f.atDecode(b.c).pool())}
		if common(b.c, source, target, prefix, length) != nil {
			writers = insertSorted(writers, b.writer)
		}
	})
	return f.prefill.ranks(writers)
}

// ranks returns the ranks of the engines with the given roster indices.
func (i *Instance) ranks(engines []int) []Rank {
	out := make([]Rank, len(engines))
	for n, e := range engines {
		out[n] = i.Engines[e].Rank
	}
	return out
}

// MetaWriter returns the rank that writes the receiver's metadata row. MetaWriter chooses from the
// last prefill stage, and prefers a rank that already sends data to the receiver. MetaWriter returns
// the zero Rank if the receiver does not belong to the route.
func (f *Fit) MetaWriter(r Route, receiver Rank) Rank {
	n, ok := f.place(r, receiver)
	if !ok {
		return Rank{}
	}
	return f.prefill.Engines[f.metaWriter(r, n, f.dataWriters(r, n))].Rank
}

// dataWriters returns the sorted roster indices of a receiver's elected writers.
func (f *Fit) dataWriters(r Route, receiver int) []int {
	var out []int
	f.boxes(r, receiver, func(b elected) { out = insertSorted(out, b.writer) })
	return out
}

// insertSorted adds v to an ascending list, unless the list already contains v.
func insertSorted(list []int, v int) []int {
	at, found := slices.BinarySearch(list, v)
	if found {
		return list
	}
	return slices.Insert(list, at, v)
}

// metaWriter elects a rank of the last stage, preferring the ranks that already write to the
// receiver.
func (f *Fit) metaWriter(r Route, receiver int, writers []int) int {
	last := f.prefill.perStage()
	hi := (r.PrefillDP + 1) * f.prefill.perDP()
	var could []int
	for _, w := range writers {
		if w >= hi-last {
			could = append(could, w)
		}
	}
	if len(could) == 0 {
		for w := hi - last; w < hi; w++ {
			could = append(could, w)
		}
	}
	could = f.preferred(could, f.decode.Engines[receiver].Rank)
	ordinal := receiver - r.DecodeDP*f.decode.perDP()
	return could[elect(ordinal, r.Room, len(could))]
}
