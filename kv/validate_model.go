package kv

import (
	"cmp"
	"strconv"
)

func (v *validator) model() {
	for _, f := range [...]struct{ field, name string }{{"id", v.i.Model.ID}, {"revision", v.i.Model.Revision}} {
		if !printable(f.name) { // such a name is safe in a message only when quoted
			v.refuse(f.field, "", "", "the %s of the model is %q, want at most %d printable characters", f.field, f.name, maxName)
		}
	}
	v.facts(v.i.Model.Facts)
	cs := v.i.Model.Components
	if !v.within("components", "", spot{part: "model"}, len(cs), 1, maxComponents) {
		return
	}
	seen := make(map[string]bool, len(cs))
	pools := map[PoolID]*Component{} // the first component of each
	for n := range cs {
		c := &cs[n]
		where := spot{component: c.Name}
		switch {
		case c.Name == "":
			v.refuse("name", "", "", "component %d has no name", n)
		case !printable(c.Name):
			v.refuse("name", "", "", "component %d is called %q, want 1 to %d printable characters", n, c.Name, maxName)
		}
		if seen[c.Name] {
			v.refuse("components", c.Name, "twice", "component %q is declared twice", c.Name)
		}
		seen[c.Name] = true
		v.rowsOf(where, c)
		if c.Kind == Paged || c.Group > 0 {
			pools[c.pool()] = cmp.Or(pools[c.pool()], c)
			v.sameTable(pools[c.pool()], c)
		}
		if c.DType.Bytes() == 0 {
			v.refuse("dtype", c.Name, c.DType.String(), "%s: dtype is %v, want one of %s", where, c.DType, dtypeNames())
		}
		if size := c.DType.Bytes(); size > 0 && c.HeadBytes%size != 0 {
			v.refuse("head_bytes", c.Name, strconv.FormatUint(c.HeadBytes, 10), "%s: head_bytes is %d, want a multiple of the %d bytes of a %v", where, c.HeadBytes, size, c.DType)
		}
		v.within("heads", c.Name, where, c.Heads, 1, maxHeads)
		if c.HeadBytes < 1 || c.HeadBytes > maxHeadBytes {
			v.refuse("head_bytes", c.Name, strconv.FormatUint(c.HeadBytes, 10), "%s: head_bytes is %d, want 1 to %d", where, c.HeadBytes, uint64(maxHeadBytes))
		}
		v.within("layers", c.Name, where, len(c.Layers), 1, maxLayers)
		v.ascending(c.Name, where, len(c.Layers), func(n int) int { return c.Layers[n] })
	}
}

// sameTable checks that a component can share the page table of the first component of its pool.
func (v *validator) sameTable(first, c *Component) {
	differ := func(field string, got bool) {
		v.refuse(field, c.Name, strconv.FormatBool(got), "%q and %q share a page table, but only one of them is %s: want both or neither, or a group for each", first.Name, c.Name, field)
	}
	switch {
	case c.Kind != first.Kind || c.Window != first.Window:
		v.refuse("group", c.Name, strconv.FormatUint(uint64(c.Group), 10), "%q and %q are both in group %d: want the same kind and window", first.Name, c.Name, c.Group)
	case c.Chunked != first.Chunked:
		differ("chunked", c.Chunked)
	case c.Unsplit != first.Unsplit:
		differ("unsplit", c.Unsplit)
	}
}

// rowsOf checks the fields that say which rows a component has.
func (v *validator) rowsOf(where spot, c *Component) {
	refuse := func(field string, got uint64, format string, a ...any) {
		v.refuse(field, c.Name, strconv.FormatUint(got, 10), "%s: "+format, append([]any{where}, a...)...)
	}
	if c.RowTokens > maxPageTokens {
		refuse("row_tokens", uint64(c.RowTokens), "row_tokens is %d, want at most %d", c.RowTokens, maxPageTokens)
	}
	if c.OpenRow && (c.Kind != Paged || c.rowTokens() == 1) {
		v.refuse("open_row", c.Name, "true", "%s: open_row is true, want it only on a paged component with row_tokens above 1", where)
	}
	if c.Chunked && c.Window == 0 {
		v.refuse("chunked", c.Name, "true", "%s: chunked is true, want it only with a window, which is the size of a chunk", where)
	}
	if c.Unsplit && c.Kind != Paged {
		v.refuse("unsplit", c.Name, "true", "%s: unsplit is true, want it only on a paged component: cp_split does not apply to state", where)
	}
	switch c.Kind {
	case Paged:
		if c.SlotRows > 0 {
			refuse("slot_rows", uint64(c.SlotRows), "slot_rows is %d, and a paged component has no slots: want 0", c.SlotRows)
		}
		if c.Window > maxTokens {
			refuse("window", c.Window, "window is %d tokens, want at most %d", c.Window, uint64(maxTokens))
		}
	case Slot:
		if c.SlotRows > maxSlotRows {
			refuse("slot_rows", uint64(c.SlotRows), "slot_rows is %d, want at most %d", c.SlotRows, maxSlotRows)
		}
		if c.Window > 0 {
			refuse("window", c.Window, "window is %d tokens, and a slot component has no tokens: want 0", c.Window)
		}
	default:
		v.refuse("kind", c.Name, c.Kind.String(), "%s: kind is %v, want paged or slot", where, c.Kind)
	}
}

// facts rejects facts that cannot be compared. Each fact must have a name. Names and values must be
// printable. The names must be in ascending order, without repetition.
func (v *validator) facts(facts []Fact) {
	if !v.within("facts", "", spot{part: "model"}, len(facts), 0, maxFacts) {
		return
	}
	for n, f := range facts {
		switch {
		case f.Name == "" || !printable(f.Name) || !printable(f.Value):
			v.refuse("facts", "", "", "fact %d of the model is %q = %q, want a name and a value of at most %d printable characters", n, f.Name, f.Value, maxName)
		case n > 0 && facts[n-1].Name >= f.Name:
			v.refuse("facts", "", f.Name, "fact %q of the model is listed after %q, want each name once, in order", f.Name, facts[n-1].Name)
		}
	}
}
