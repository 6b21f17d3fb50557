//go:build race

package extent

// RaceDetector reports whether the race detector is enabled. It slows down Go code many times over, but
// not memory copies.
const RaceDetector = true
