package cli

import (
	"container/heap"
	"iter"
	"slices"

	"kvferry/kv"
)

// record is a strided copy between two tensors. Offsets are relative to the start of each tensor.
type record struct {
	SrcOffset uint64 `json:"src_offset"`
	DstOffset uint64 `json:"dst_offset"`
	Rows      uint64 `json:"rows"`
	RowBytes  uint64 `json:"row_bytes"`
	SrcStride uint64 `json:"src_stride"` // 0 if there is one row
	DstStride uint64 `json:"dst_stride"`
}

// request is one request between the first DP ranks of two compatible deployments.
type request struct {
	fit            *kv.Fit
	prefix, length uint64
	source, target map[kv.Rank]*kv.Placement
}

// sent holds the copies of one tensor from one writer to one receiver.
type sent struct {
	writer, receiver kv.Rank
	component        string
	layer            int
	records          []record
}

// like reports whether s and o differ only in their layer.
func (s *sent) like(o *sent) bool {
	return s.writer == o.writer && s.receiver == o.receiver && s.component == o.component && slices.Equal(s.records, o.records)
}

// each visits all copies, ordered by writer, receiver, component and layer.
func (r *request) each(visit func(sent) error) error {
	route := kv.Route{}
	by := make(map[kv.Rank][]*kv.Pair) // keyed by writer
	for _, to := range r.fit.Receivers(route) {
		pairs, err := r.fit.Pairs(route, to, r.prefix, r.length)
		if err != nil {
			return err
		}
		for _, p := range pairs {
			if len(p.Boxes) > 0 {
				by[p.Writer] = append(by[p.Writer], p)
			}
		}
	}
	for _, w := range r.fit.Senders(route) {
		for _, p := range by[w] {
			if err := r.pair(p, visit); err != nil {
				return err
			}
		}
	}
	return nil
}

// pair visits the records between one writer and one receiver. It plans each run of consecutive pages
// separately, so that the rows of a run can be merged into one record.
func (r *request) pair(p *kv.Pair, visit func(sent) error) error {
	var out []sent
	from, to := engine(r.fit.Prefill(), p.Writer), engine(r.fit.Decode(), p.Receiver)
	at := make(map[string]map[int]int) // index into out, by component and layer
	for _, b := range p.Boxes {
		if at[b.Component] == nil {
			at[b.Component] = make(map[int]int)
		}
		for _, layer := range b.Layers {
			if _, has := at[b.Component][layer]; !has {
				at[b.Component][layer] = len(out)
				out = append(out, sent{writer: p.Writer, receiver: p.Receiver, component: b.Component, layer: layer})
			}
		}
	}
	chunks := make([][][]series, len(out)) // by tensor and chunk
	for _, c := range r.runs(p) {
		copies, err := p.Copies(c, r.target[p.Receiver])
		if err != nil {
			return err
		}
		fresh := make([][]series, len(out))
		for i := range copies {
			if copies[i].Component == "" {
				continue // the metadata row is not part of the model
			}
			n := at[copies[i].Component][copies[i].Layer]
			fresh[n] = append(fresh[n], seriesOf(&copies[i], tensor(from, &out[n]), tensor(to, &out[n]))...)
		}
		for n := range fresh {
			if n > 0 && slices.Equal(fresh[n], fresh[n-1]) { // most layers are alike
				fresh[n] = fresh[n-1]
			}
			chunks[n] = append(chunks[n], fresh[n])
		}
	}
	var records []record
	var last steps
	for n, s := range out {
		if st := stepsOf(p, &s, from, to, r.fit); n == 0 || st != last || !slices.EqualFunc(chunks[n], chunks[n-1], slices.Equal) {
			records, last = nil, st
			for _, all := range chunks[n] {
				records = append(records, merge(inOrder(all), st)...)
			}
		}
		s.records = records
		if err := visit(s); err != nil {
			return err
		}
	}
	return nil
}

// runs splits the request into chunks whose pages are consecutive on both sides. The pages of sliding
// windows do not affect the split.
func (r *request) runs(p *kv.Pair) []kv.Chunk {
	source, target := r.source[p.Writer], r.target[p.Receiver]
	from, ok := r.fit.Prefill().Pool(p.Writer, 0)
	to, ok2 := r.fit.Decode().Pool(p.Receiver, 0)
	whole := kv.Chunk{To: r.length, Source: *source, Last: true}
	if !ok || !ok2 || r.prefix == r.length {
		return []kv.Chunk{whole}
	}
	next := func(at *kv.Placement, stripe, token uint64) bool {
		t := at.Table(0)
		n := int64(token-t.First) / int64(stripe)
		if token%stripe != 0 || token <= t.First || n >= int64(len(t.Pages)) {
			return true // not a page boundary of this rank
		}
		return t.Pages[n] == t.Pages[n-1]+1
	}
	var out []kv.Chunk
	for begin := uint64(0); begin < r.length; {
		end := max(begin, r.prefix)
		for {
			// Advance to the next page boundary of either side.
			end = min(end-end%from.Stripe()+from.Stripe(), end-end%to.Stripe()+to.Stripe())
			if end >= r.length {
				end = r.length
				break
			}
			if !next(source, from.Stripe(), end) || !next(target, to.Stripe(), end) {
				break
			}
		}
		out = append(out, kv.Chunk{From: begin, To: end, Source: *source, Last: end == r.length})
		begin = end
	}
	return out
}

func engine(i *kv.Instance, r kv.Rank) *kv.Engine {
	n := slices.IndexFunc(i.Engines, func(e kv.Engine) bool { return e.Rank == r })
	return &i.Engines[n]
}

// shard returns the engine's shard of a component, which must exist.
func shard(e *kv.Engine, component string) *kv.Shard {
	n := slices.IndexFunc(e.Shards, func(s kv.Shard) bool { return s.Component == component })
	return &e.Shards[n]
}

// tensor returns the offset of s's tensor in the engine's memory region.
func tensor(e *kv.Engine, s *sent) uint64 {
	layers := shard(e, s.component).Layers
	n := slices.IndexFunc(layers, func(t kv.LayerTensor) bool { return t.Layer == s.layer })
	return layers[n].Offset
}

// series stands for one record in each of count pages. Records are expanded from it only while they are merged,
// so that memory grows with the result and not with the number of pages.
type series struct {
	record         // of the first page
	count          uint32
	source, target uint64 // the step from page to page
}

// seriesOf converts a copy. Within a page, a kv.Copy repeats its rows along two dimensions, but a record
// has only one dimension. So each step along the shorter dimension gets its own series.
func seriesOf(c *kv.Copy, source, target uint64) []series {
	var out []series
	outer, inner := 0, 1
	if c.Count[0] > c.Count[1] {
		outer, inner = 1, 0
	}
	for _, run := range c.Runs {
		s := c.Source.Offset - source + uint64(run.Source)*c.Source.UnitStride
		t := c.Target.Offset - target + uint64(run.Target)*c.Target.UnitStride
		for k := range uint64(c.Count[outer]) {
			rec := record{
				SrcOffset: s + k*c.Source.Stride[outer], DstOffset: t + k*c.Target.Stride[outer],
				Rows: uint64(c.Count[inner]), RowBytes: c.Bytes,
			}
			if rec.Rows > 1 {
				rec.SrcStride, rec.DstStride = c.Source.Stride[inner], c.Target.Stride[inner]
			}
			out = append(out, series{rec, run.Count, uint64(run.SourceStep) * c.Source.UnitStride, uint64(run.TargetStep) * c.Target.UnitStride})
		}
	}
	return out
}

// bySource is a heap of series. Its top has the record with the lowest source offset.
type bySource []series

func (h bySource) Len() int           { return len(h) }
func (h bySource) Less(i, j int) bool { return h[i].SrcOffset < h[j].SrcOffset }
func (h bySource) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *bySource) Push(s any)        { *h = append(*h, s.(series)) }
func (h *bySource) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// inOrder yields the records of all series, ordered by source offset.
func inOrder(all []series) iter.Seq[record] {
	return func(yield func(record) bool) {
		h := bySource(slices.Clone(all))
		for heap.Init(&h); len(h) > 0 && yield(h[0].record); {
			if s := &h[0]; s.count > 1 {
				s.count, s.SrcOffset, s.DstOffset = s.count-1, s.SrcOffset+s.source, s.DstOffset+s.target
				heap.Fix(&h, 0)
			} else {
				heap.Pop(&h)
			}
		}
	}
}

// steps holds the row strides of the source and target tensors. A stride is 0 if the rows are not
// evenly spaced: the step from one page's last row to the next page's first differs from the step
// within a page. width is the size of one row in bytes, summed over all transferred heads.
type steps struct{ source, target, width uint64 }

func stepsOf(p *kv.Pair, s *sent, from, to *kv.Engine, fit *kv.Fit) steps {
	var st steps
	for _, b := range p.Boxes {
		if b.Component == s.component && slices.Contains(b.Layers, s.layer) {
			st.width = uint64(b.Heads.High-b.Heads.Low) * b.RowBytes
		}
	}
	even := func(e *kv.Engine, m kv.Model) uint64 {
		sh := shard(e, s.component)
		n := slices.IndexFunc(m.Components, func(c kv.Component) bool { return c.Name == s.component })
		rows := uint64(sh.PageTokens) / uint64(max(1, m.Components[n].RowTokens)) // 0 for a slot component
		if rows == 1 {
			return sh.PageStride
		}
		if sh.RowStride*rows == sh.PageStride {
			return sh.RowStride
		}
		return 0
	}
	st.source, st.target = even(from, fit.Prefill().Model), even(to, fit.Decode().Model)
	return st
}

// merge joins records that are contiguous, or that continue with the same strides.
func merge(records iter.Seq[record], st steps) []record {
	var out []record
	for r := range records {
		if n := len(out) - 1; n < 0 || !out[n].join(&r, st) {
			out = append(out, r)
		}
	}
	return out
}

func (r *record) join(o *record, st steps) bool {
	if r.Rows == 1 && o.Rows == 1 && r.SrcOffset+r.RowBytes == o.SrcOffset && r.DstOffset+r.RowBytes == o.DstOffset {
		r.RowBytes += o.RowBytes
		return true
	}
	regular := func(x *record) bool {
		return x.RowBytes == st.width && (x.Rows == 1 || x.SrcStride == st.source && x.DstStride == st.target)
	}
	if st.source == 0 || st.target == 0 || !regular(r) || !regular(o) ||
		o.SrcOffset != r.SrcOffset+r.Rows*st.source || o.DstOffset != r.DstOffset+r.Rows*st.target {
		return false
	}
	r.Rows += o.Rows
	r.SrcStride, r.DstStride = st.source, st.target
	return true
}

// expanded yields the records, and splits them into single rows if expand is set.
func expanded(records []record, expand bool) iter.Seq[record] {
	if !expand {
		return slices.Values(records)
	}
	return func(yield func(record) bool) {
		for _, r := range records {
			for n := range r.Rows {
				if !yield(record{SrcOffset: r.SrcOffset + n*r.SrcStride, DstOffset: r.DstOffset + n*r.DstStride, Rows: 1, RowBytes: r.RowBytes}) {
					return
				}
			}
		}
	}
}
