package engine

import (
	"strings"
	"testing"

	"kvferry/kv"
)

// RoPE scaling with one factor per frequency exceeds the size limit for a fact, so it is shortened.
// Two values that differ only in the last factor must still differ after shortening.
func TestLongFactsAreTold(t *testing.T) {
	const most = 256 // package pairing's limit for a fact, in bytes
	factors := strings.Repeat("1.0800000429153442, ", 48)
	var told []string
	for _, last := range []string{"1.5", "1.6", "1.5"} {
		all := Facts([]kv.Fact{{Name: "rope", Value: factors + last}}, 0, false)
		rope := all[len(all)-2]
		if rope.Name != "rope" || len(rope.Value) > most || !strings.HasPrefix(rope.Value, factors[:100]) {
			t.Errorf("got fact %q of %d bytes, want the start of rope in at most %d: %q", rope.Name, len(rope.Value), most, rope.Value)
		}
		told = append(told, rope.Value)
	}
	if told[0] == told[1] || told[0] != told[2] {
		t.Errorf("got %q, want the first and the last alike, and the second another", told)
	}
}
