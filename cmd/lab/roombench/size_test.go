package roombench

import (
	"strings"
	"testing"

	"kvferry/internal/report"
)

// The pools are allocated whole, so a check that counts only the open rooms lets a benchmark fail after its start.
func TestTheCheckOfMemoryCountsTheWholePools(t *testing.T) {
	for _, c := range []struct {
		name   string
		config Config
		need   uint64
	}{
		{"large rooms", Config{InFlight: []int{1}, Bytes: 1 << 30}, 16 << 30},
		{"engine sockets", Config{InFlight: []int{1}, Bytes: 256 << 20, Sockets: true}, 6 << 30},
		{"many rooms", Config{InFlight: []int{1, 64}, Model: LargeModel, Page: 32, Tokens: 512}, 18 << 30},
	} {
		t.Run(c.name, func(t *testing.T) {
			if _, err := sized(c.config, c.need/8*9); err != nil {
				t.Errorf("with an eighth to spare: %v", err)
			}
			_, err := sized(c.config, c.need)
			if want := "need " + report.Bytes(c.need) + " of memory"; err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("with nothing to spare: got %v, want %q", err, want)
			}
		})
	}
}
