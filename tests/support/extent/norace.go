//go:build !race

package extent

// RaceDetector reports whether the race detector is enabled.
const RaceDetector = false
