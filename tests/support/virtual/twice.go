package virtual

import "testing"

// DiffersUnderRace reports whether the race detector is enabled, for a test that then does less or takes another mode.
// It logs that, so that .ci/run also runs the test without the detector.
func DiffersUnderRace(t testing.TB) bool {
	t.Helper()
	if raceDetector {
		t.Log("-race: this test differs under the detector")
	}
	return raceDetector
}
