package harness

import (
	"cmp"
	"os"
	"strconv"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

// Fewer returns a third of n, or n if everything runs without the race detector.
func Fewer(n uint64) uint64 {
	if extent.RaceDetector || !extent.All() {
		return max(1, n/3)
	}
	return n
}

// Seeds returns the Fewer(n) of the seeds 1 to n whose turn it is. KVFERRY_SEEDS=FIRST-LAST overrides that.
func Seeds(t *testing.T, n uint64) (first, last uint64) {
	first = 1 + Fewer(n)*uint64(extent.Pick(t, "seeds", int(n/Fewer(n))))
	last = first + Fewer(n) - 1
	if s := os.Getenv("KVFERRY_SEEDS"); s != "" {
		a, b, _ := strings.Cut(s, "-")
		var firstErr, lastErr error
		first, firstErr = strconv.ParseUint(a, 10, 64)
		last, lastErr = strconv.ParseUint(cmp.Or(b, a), 10, 64)
		if firstErr != nil || lastErr != nil || last < first {
			t.Fatalf("KVFERRY_SEEDS is %q, want a seed such as 18 or a range such as 1-1000", s)
		}
	}
	return first, last
}
