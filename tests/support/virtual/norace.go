//go:build !race

package virtual

const RaceDetector = false
