//go:build race

package virtual

// raceDetector reports whether the race detector is enabled. It slows down Go code many times over, but
// not memory copies.
const raceDetector = true
