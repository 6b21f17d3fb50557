package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"
)

// text reads a name. What looks like a number is one all the same.
func (r *fileReader) text(to *string) func(*yaml.Node, string) {
	return func(n *yaml.Node, path string) {
		if n.Kind != yaml.ScalarNode || n.Tag == "!!null" || n.Value == "" {
			r.fail(n, path, "want a text")
			return
		}
		*to = n.Value
	}
}

// count reads a whole number of at least 1, also in quotes.
func (r *fileReader) count(to *int) func(*yaml.Node, string) {
	return func(n *yaml.Node, path string) {
		if n.Kind != yaml.ScalarNode {
			r.fail(n, path, "is %s, want a whole number", shown(n))
			return
		}
		v, err := parseCount(n.Value)
		if err != nil {
			r.fail(n, path, "%v", err)
			return
		}
		*to = v
	}
}

// number is count of another type of numbers.
func number[T uint32 | uint64](r *fileReader, to *T) func(*yaml.Node, string) {
	return func(n *yaml.Node, path string) {
		var v int
		r.count(&v)(n, path)
		*to = T(v)
	}
}

// whole is a number without spaces around it, and without a fraction that is zero.
func whole(s string) string {
	s = strings.TrimSpace(s)
	if n, fraction, found := strings.Cut(s, "."); found && fraction != "" && strings.Trim(fraction, "0") == "" {
		return n
	}
	return s
}

// flag reads true or false, also in quotes.
func (r *fileReader) flag(to *bool) func(*yaml.Node, string) {
	return func(n *yaml.Node, path string) {
		if n.Kind != yaml.ScalarNode {
			r.fail(n, path, "is %s, want true or false", shown(n))
			return
		}
		parsed(r, n, path, to, parseFlag)
	}
}

// parsed reads a scalar by its name in a fixed set.
func parsed[T any](r *fileReader, n *yaml.Node, path string, to *T, parse func(string) (T, error)) {
	if n.Kind != yaml.ScalarNode {
		r.fail(n, path, "want a name")
		return
	}
	v, err := parse(n.Value)
	if err != nil {
		r.fail(n, path, "%v", err)
		return
	}
	*to = v
}

func shown(n *yaml.Node) string {
	if n.Kind == yaml.ScalarNode {
		return strconv.Quote(n.Value)
	}
	return "no scalar"
}

// layers reads a count of layers, or a list such as 0-31,40.
func (r *fileReader) layers(n *yaml.Node, path string) []int {
	if n.Tag == "!!int" || n.Tag == "!!float" { // in quotes 12 is a list of one
		var count int
		r.count(&count)(n, path)
		if count > maxLayer+1 {
			r.fail(n, path, "is %d, want 1 to %d", count, maxLayer+1)
			return nil
		}
		out := make([]int, count)
		for i := range out {
			out[i] = i
		}
		return out
	}
	if n.Kind != yaml.ScalarNode || n.Tag != "!!str" {
		r.fail(n, path, "is %s, want a count or a list such as 0-31,40", shown(n))
		return nil
	}
	if entries := strings.Count(n.Value, ",") + 1; entries > maxLayer+1 {
		r.fail(n, path, "has %d entries, want at most %d", entries, maxLayer+1)
		return nil
	}
	ranges, err := parseList(n.Value, maxLayer)
	if err != nil {
		r.fail(n, path, "%v", err)
		return nil
	}
	var out []int
	for _, g := range ranges {
		for l := g.first; l <= g.last; l++ {
			out = append(out, int(l))
		}
		if len(out) > maxLayer+1 {
			break // some are there twice: said below
		}
	}
	slices.Sort(out)
	for i := 1; i < len(out); i++ {
		if out[i] == out[i-1] {
			r.fail(n, path, "layer %d is there twice in %q", out[i], n.Value)
			return nil
		}
	}
	return out
}

// maxLayer is the highest layer number that kv takes.
const maxLayer = 1<<14 - 1

// numbers is the range first to last, both in it.
type numbers struct{ first, last uint64 }

// parseList reads a list such as 3,7,10-12 of numbers up to limit.
func parseList(s string, limit uint64) ([]numbers, error) {
	var out []numbers
	for part := range strings.SplitSeq(s, ",") {
		part = strings.TrimSpace(part)
		lo, hi, isRange := strings.Cut(part, "-")
		if !isRange {
			hi = lo
		}
		first, err1 := strconv.ParseUint(lo, 10, 64)
		last, err2 := strconv.ParseUint(hi, 10, 64)
		if err1 != nil || err2 != nil {
			return nil, fmt.Errorf("%q is no number and no range of them, want a list such as 3,7,10-12", part)
		}
		if first > last {
			return nil, fmt.Errorf("the range %s begins at %d and ends at %d", part, first, last)
		}
		if last > limit {
			return nil, fmt.Errorf("%d is too large, want at most %d", last, limit)
		}
		out = append(out, numbers{first, last})
	}
	return out, nil
}
