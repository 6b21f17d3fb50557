package kv

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Unsent returns the parts of a request of the given length that are not transferred: components
// that only one side has, and trailing tokens that do not fill a multi-token row. Omitting these
// parts is correct if decode recomputes them. Otherwise data is lost. A length of 0 stands for any
// request. Unsent returns nil if the instances are incompatible.
func (f *Fit) Unsent(length uint64) []Reason {
	if !f.Compatible() {
		return nil
	}
	out := append(f.oneSided(Prefill, length), f.oneSided(Decode, length)...)
	for n := range f.components {
		c := &f.components[n]
		layers := f.openLayers(c)
		if len(layers) == 0 || length > 0 && length%uint64(c.rowTokens()) == 0 {
			continue
		}
		got := strconv.Itoa(int(c.rowTokens()))
		out = append(out, Reason{Field: "row_tokens", Component: c.Name, Prefill: got, Decode: got, Text: fmt.Sprintf(
			"`%s` has one row for %s tokens, and nothing carries the tokens at the end of a request that do not fill a row (layers %s): set open_row: true if decode reads that row, or declare a slot component with row_tokens: %s for them",
			c.Name, got, FormatLayers(layers), got)})
	}
	return sortReasons(out)
}

// oneSided returns a reason for the components that only the given side has. A component counts only
// if a request of the given length has rows or state in that component. These components are all
// optional, because Match rejects a required component that only one side has.
func (f *Fit) oneSided(side Side, length uint64) []Reason {
	has, hasNot, other := &f.prefill.Model, &f.decode.Model, Decode
	if side == Decode {
		has, hasNot, other = hasNot, has, Prefill
	}
	var names []string
	for n := range has.Components {
		if c := &has.Components[n]; hasNot.component(c.Name) == nil && (length == 0 || c.inRequest(length)) {
			names = append(names, c.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	it := "it"
	if len(names) > 1 {
		it = "them"
	}
	values := map[Side]string{side: "declared", other: "missing"}
	return []Reason{{Field: "components", Component: strings.Join(names, ", "), Prefill: values[Prefill], Decode: values[Decode], Text: fmt.Sprintf(
		"nothing carries `%s`: %s declares %s and %s does not: declare %s on both sides, unless decode does not need %s or recomputes %s",
		strings.Join(names, "`, `"), side, it, other, it, it, it)}}
}

// inRequest reports whether a request of the given length has any rows or state in the component.
func (c *Component) inRequest(length uint64) bool {
	if c.Kind == Slot {
		return c.needed(length)
	}
	return c.rowsOf(length) > 0 && c.FirstKept(length) < length
}

// openLayers returns the layers of c in which no component transfers the tokens of an incomplete
// last row.
func (f *Fit) openLayers(c *Component) []int {
	if c.Kind != Paged || c.rowTokens() == 1 || c.OpenRow {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.Layers), func(layer int) bool {
		return slices.ContainsFunc(f.components, func(o Component) bool {
			return o.Kind == Slot && o.rowTokens() == c.rowTokens() && slices.Contains(o.Layers, layer)
		})
	})
}
