package engine

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"

	"kvferry/kv"
	"kvferry/messages"
)

const factValueBytes = "value_bytes"

// ValuesVary reports whether a model has its own fact about the values of rooms. That fact then takes the place of
// their size, which may differ between the sides.
func ValuesVary(model []kv.Fact) bool {
	return slices.ContainsFunc(model, func(f kv.Fact) bool { return f.Name == factValueBytes })
}

// Facts returns the sorted facts of a model, plus the facts of a naming engine. A fact is a named setting
// that must be equal in both instances of a pair. A naming engine therefore pairs only with another naming
// engine that has the same settings. A long value is replaced by its start, its length and its hash.
func Facts(model []kv.Fact, valueBytes int, hashes bool) []kv.Fact {
	hash := "none"
	if hashes {
		hash = "given"
	}
	all := append(slices.Clone(model),
		kv.Fact{Name: kv.FactPages, Value: "named by the engine"},
		kv.Fact{Name: "prompt_hash", Value: hash},
	)
	if !ValuesVary(model) {
		all = append(all, kv.Fact{Name: factValueBytes, Value: strconv.Itoa(valueBytes)})
	}
	for i, f := range all {
		if len(f.Value) > factBytesMost {
			all[i].Value = fmt.Sprintf("%s... (%d bytes, sha256 %.16x)", messages.CutText(f.Value, factShown), len(f.Value), sha256.Sum256([]byte(f.Value)))
		}
	}
	slices.SortFunc(all, func(a, b kv.Fact) int { return cmp.Compare(a.Name, b.Name) })
	return all
}
