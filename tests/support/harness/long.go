package harness

import "testing"

// Long skips a slow test under -short; why states what makes it slow. .ci/run reruns the tests whose
// output contains "-short: ", so a test that merely does less under -short must log that prefix.
func Long(t testing.TB, why string) {
	t.Helper()
	if testing.Short() {
		t.Skip("-short: " + why)
	}
}
