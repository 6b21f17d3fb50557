package transfer

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
)

// This file holds both sides of verification. The package comment has its rules.

// The values of Progress.Check.
const (
	checkEqual     = "equal"
	checkDifferent = "different"
	checkUnchecked = "unchecked"
)

// unknownPath stands for the path of a writer that does not name it.
const unknownPath = "unknown"

// providerTextMost limits the name of a provider in a Done, in bytes.
const providerTextMost = 32

// way is how the bytes of a grant have travelled. If they took several paths, it is the one to blame first.
type way struct{ path, provider string }

func (w *way) add(path, provider string) {
	if !w.byOutbox() && (w.path != string(paths.Direct) || paths.Path(path).ByOutbox()) {
		*w = way{path, provider}
	}
}

func (w *way) byOutbox() bool { return paths.Path(w.path).ByOutbox() }

func (w *way) String() string {
	if w.byOutbox() {
		return w.path
	}
	return w.path + " over " + cmp.Or(w.provider, "an unknown provider")
}

func readWay(d *messages.Done) way {
	w := way{d.GetPath(), messages.CutText(d.GetProvider(), providerTextMost)}
	if !slices.Contains([]paths.Path{paths.Mapped, paths.Direct, paths.Ring, paths.Peer, paths.Fabric}, paths.Path(w.path)) {
		w.path = unknownPath
	}
	return w
}

// cover returns the rows of a pair that a chunk completes at one of its two engines.
func (p *party) cover(pair *kv.Pair, prefill bool, c kv.Chunk) []kv.Covered {
	writer, _ := p.pairing.Member(true, pair.Writer)
	receiver, _ := p.pairing.Member(false, pair.Receiver)
	instance, own := p.pairing.Fit.Decode(), receiver.Kv.Meta
	if prefill {
		instance, own = p.pairing.Fit.Prefill(), writer.Kv.Meta
	}
	rows := instance.Cover(p.self.Rank, pair.Boxes, c)
	if pair.Meta && own.Rows > 0 && c.Last && !c.More {
		rows = append(rows, kv.Covered{Units: []kv.CoveredUnit{{Page: c.Source.MetaRow}}, Tensors: []kv.CoveredTensor{{
			Box: -1, Region: own.Region, Offset: own.Offset, UnitStride: own.RowBytes,
			Bytes: min(writer.Kv.Meta.RowBytes, receiver.Kv.Meta.RowBytes), Rows: 1, Heads: 1,
		}}})
	}
	return rows
}

// unsummed returns the cause for a sum that has failed. That says nothing about the bytes.
func (p *party) unsummed(err error) *messages.Cause {
	if errors.As(err, new(paths.Stall)) {
		return p.causeOf(messages.CauseKind_CAUSE_NO_PROGRESS, "%v", err)
	}
	return p.causeOf(messages.CauseKind_CAUSE_TRANSPORT, "%v", err)
}

// sum orders the sum of a chunk's rows, if their receiver has asked for it.
func (s *Sender) sum(t *target, c kv.Chunk) {
	if t.sums == nil {
		return
	}
	if rows := s.cover(t.pair, true, c); len(rows) > 0 {
		t.summing++
		s.summed = true
		s.emit(Sum{Grant: t.grant, Rows: rows})
	}
}

func (s *Sender) onSummed(ev Summed) {
	i := slices.IndexFunc(s.targets, func(t *target) bool { return t.grant == ev.Grant && t.summing > 0 })
	switch {
	case i < 0 || !s.open():
	case ev.Err != nil:
		s.fail(s.unsummed(ev.Err))
	default:
		s.targets[i].summing--
		for component, sum := range ev.Sums {
			s.targets[i].sums[component] += sum
		}
	}
}

func wireSums(sums map[string]uint64) (out []*messages.Sum) {
	for _, component := range slices.Sorted(maps.Keys(sums)) {
		out = append(out, &messages.Sum{Component: component, Sum: sums[component]})
	}
	return out
}

// planCheck decides whether a writer's bytes are verified.
func (r *Receiver) planCheck(w *writer, pair *kv.Pair, from messages.Member) {
	own, _ := r.pairing.Member(false, r.self.Rank)
	w.verified = paths.Unchecked(paths.Read(from.Regions), paths.Read(own.Regions), r.sameHost.Has(from.Node)) == ""
	if w.verified {
		w.rows = r.cover(pair, false, kv.Chunk{To: r.config.Length, Last: true, Source: r.config.At})
	}
}

// readSums takes the sums of a Done. It returns a cause unless they are those of the components that w was asked for.
func (r *Receiver) readSums(w *writer, d *messages.Done) *messages.Cause {
	w.way = readWay(d)
	if !w.verified {
		return nil
	}
	w.sums = map[string]uint64{}
	for _, c := range w.rows {
		for i := range c.Tensors {
			w.sums[c.Tensors[i].Component] = 0
		}
	}
	want, got := slices.Sorted(maps.Keys(w.sums)), []string{}
	for _, s := range d.GetSums()[:min(len(d.GetSums()), len(want)+1)] {
		got, w.sums[s.GetComponent()] = append(got, s.GetComponent()), s.GetSum()
	}
	if !slices.Equal(got, want) {
		return r.causeOf(messages.CauseKind_CAUSE_PROTOCOL, "writer %s sent the checksums of %.64q, want those of %q", w.engine, got, want)
	}
	return nil
}

// check begins to check what has landed: first the sums, and then the metadata row.
func (r *Receiver) check() {
	for _, w := range r.writers {
		if len(w.rows) > 0 {
			r.emit(Sum{Grant: w.grant, Rows: w.rows})
		}
	}
	if r.summing() {
		r.move(ReceiverChecking)
		return
	}
	r.checkMeta()
}

// summing reports whether the rows of some writer have yet to be compared.
func (r *Receiver) summing() bool {
	return slices.ContainsFunc(r.writers, func(w *writer) bool { return len(w.rows) > 0 })
}

func (r *Receiver) onSummed(ev Summed) {
	w := r.writerBy(ev.Grant)
	if r.state != ReceiverChecking || w == nil || len(w.rows) == 0 {
		return
	}
	if ev.Err != nil {
		r.fail(r.unsummed(ev.Err))
		return
	}
	for _, component := range slices.Sorted(maps.Keys(w.sums)) {
		if ev.Sums[component] != w.sums[component] {
			r.differs(w, component)
			return
		}
	}
	w.rows = nil
	if !r.summing() {
		r.checkMeta()
	}
}

// differs fails the room, because a component is not what its writer had.
func (r *Receiver) differs(w *writer, component string) {
	what := "the metadata row"
	if component != "" {
		what = "component " + component
	}
	r.result, r.way = checkDifferent, w.way
	// Only the arrivals show an outbox in host memory, because its path is the ring.
	byOutbox := w.way.byOutbox() || slices.ContainsFunc(w.counts, func(c count) bool { return c.stripe.number == paths.OutboxStripe })
	if w.way.path == string(paths.Direct) || byOutbox {
		r.emit(Damaged{Writer: w.engine, Grant: w.grant, Since: r.now.Sub(r.firstByteAt), Outbox: byOutbox})
	}
	r.fail(r.causeOf(messages.CauseKind_CAUSE_CORRUPT, "%s from %s arrived changed at %s, by %s", what, w.engine.Short(), r.self.Short(), &w.way))
}

// noteChecked records the result of a room whose sums, if any, were equal.
func (r *Receiver) noteChecked() {
	for _, w := range r.writers {
		if w.bytes == 0 {
			continue
		}
		r.way.add(w.way.path, w.way.provider)
		if !w.verified {
			r.result = checkUnchecked
		}
		r.result = cmp.Or(r.result, checkEqual)
	}
}
