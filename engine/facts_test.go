package engine

import (
	"strings"
	"testing"

	"kvferry/kv"
)

// RoPE scaling with one factor per frequency exceeds the size limit for a fact, so it is shortened.
// Two values that differ only in the last factor must still differ after shortening.
func TestShortenedFactsStayDistinct(t *testing.T) {
	const most = 256 // package pairing's limit for a fact, in bytes
	factors := strings.Repeat("1.0800000429153442, ", 48)
	var values []string
	for _, last := range []string{"1.5", "1.6", "1.5"} {
		all := Facts([]kv.Fact{{Name: "rope", Value: factors + last}}, 0, false)
		rope := all[len(all)-2]
		if rope.Name != "rope" || len(rope.Value) > most || !strings.HasPrefix(rope.Value, factors[:100]) {
			t.Errorf("got fact %q of %d bytes, want the start of rope in at most %d: %q", rope.Name, len(rope.Value), most, rope.Value)
		}
		values = append(values, rope.Value)
	}
	if values[0] == values[1] || values[0] != values[2] {
		t.Errorf("got %q, want the first and the last equal, and the second different", values)
	}
}
