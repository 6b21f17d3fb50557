//go:build !race

package virtual

// RaceDetector reports whether the race detector is enabled.
const RaceDetector = false
