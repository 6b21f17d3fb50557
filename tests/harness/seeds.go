package harness

import (
	"os"
	"strconv"
	"strings"

	"kvferry/tests/virtual"
)

// Fewer returns n, or a third of n under the race detector. .ci/run covers all n without the detector.
func Fewer(n uint64) uint64 {
	if virtual.RaceDetector {
		return n / 3
	}
	return n
}

// Seeds returns the range of seeds to run. KVFERRY_SEEDS=FIRST-LAST overrides the arguments.
func Seeds(first, last uint64) (uint64, uint64) {
	if s := os.Getenv("KVFERRY_SEEDS"); s != "" {
		a, b, _ := strings.Cut(s, "-")
		first, _ = strconv.ParseUint(a, 10, 64)
		last = first
		if b != "" {
			last, _ = strconv.ParseUint(b, 10, 64)
		}
	}
	return first, last
}
