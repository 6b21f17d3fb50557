package kv

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// Side is one of the two sides of a pair.
type Side uint8

const (
	Prefill Side = iota + 1
	Decode
)

func (s Side) String() string {
	switch s {
	case Prefill:
		return "prefill"
	case Decode:
		return "decode"
	}
	return "side " + strconv.Itoa(int(s))
}

// Reason describes one way in which two deployments are incompatible, or one deployment is invalid.
// Prefill and Decode hold each side's value, or "" if that side has no value.
type Reason struct {
	Field     string
	Component string
	Prefill   string
	Decode    string
	Text      string

	// value is the offending value in a reason about a single instance. The method At copies the
	// value to Prefill or Decode.
	value string
}

func (r Reason) Error() string { return r.Text }

// At attributes a reason from Validate or Deployment.Instance to side s.
func (r Reason) At(s Side) Reason {
	switch s {
	case Prefill:
		r.Prefill = r.value
	case Decode:
		r.Decode = r.value
	}
	r.Text = s.String() + ": " + r.Text
	return r
}

// sortReasons sorts reasons by field, component and text, and removes duplicates.
func sortReasons(rs []Reason) []Reason {
	slices.SortStableFunc(rs, func(a, b Reason) int {
		return cmp.Or(
			cmp.Compare(a.Field, b.Field),
			cmp.Compare(a.Component, b.Component),
			cmp.Compare(a.Text, b.Text),
			cmp.Compare(a.Prefill, b.Prefill),
			cmp.Compare(a.Decode, b.Decode),
		)
	})
	return slices.Compact(rs)
}

// FormatLayers formats sorted layers as ranges, such as "0-31,40". It returns "none" for an empty
// list.
func FormatLayers(layers []int) string {
	if len(layers) == 0 {
		return "none"
	}
	var b strings.Builder
	for i := 0; i < len(layers); {
		j := i
		for j+1 < len(layers) && layers[j+1] == layers[j]+1 {
			j++
		}
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(strconv.Itoa(layers[i]))
		if j > i {
			b.WriteByte('-')
			b.WriteString(strconv.Itoa(layers[j]))
		}
		i = j + 1
	}
	return b.String()
}
