// Package extent decides how many of the slow tests and large matrices run.
//
//	go test -short                  a few cases of every kind, as in make test
//	go test                         also the tests that call Slow or Long
//	KVFERRY_TEST_ALL=1 go test      everything
//
// KVFERRY_TEST_TURN, which .ci/run sets, picks other cases of each matrix, and adds all Slow tests and some of the
// Long and Rare ones.
package extent

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"testing"
)

const (
	allVariable  = "KVFERRY_TEST_ALL"
	turnVariable = "KVFERRY_TEST_TURN"

	// turns is how many runs of CI a slow test waits for its turn, on average.
	turns = 4
)

// All reports whether matrices run whole.
func All() bool { return os.Getenv(allVariable) != "" }

// Pick returns a number below n that depends only on the test's name, the turn and the race detector. Picks for
// different purposes are independent.
func Pick(t testing.TB, purpose string, n int) int {
	sum := sha256.Sum256(fmt.Appendln(nil, t.Name(), purpose, os.Getenv(turnVariable), RaceDetector))
	return int(binary.BigEndian.Uint32(sum[:]) % uint32(n))
}

func isCI() bool { return os.Getenv(turnVariable) != "" }

// hasTurn reports whether CI runs a Long or Rare test this time. Under the race detector, those would take minutes.
func hasTurn(t testing.TB) bool {
	return isCI() && !RaceDetector && Pick(t, "turn", turns) == 0
}

// Slow skips a test in make test. CI always runs it, and under the race detector when it has its turn.
func Slow(t testing.TB) {
	runsInCI := isCI() && (!RaceDetector || Pick(t, "turn", turns) == 0)
	if testing.Short() && !All() && !runsInCI {
		Skip(t, "it runs without -short")
	}
}

// Few calls Slow for about half of the cases of a table.
func Few(t testing.TB) {
	if strings.Contains(t.Name(), "/") && Pick(t, "few", 2) != 0 {
		Slow(t)
	}
}

// Long skips a test under -short, unless it has its turn. why says what makes it slow.
func Long(t testing.TB, why string) {
	if testing.Short() && !hasTurn(t) {
		Skip(t, why)
	}
}

// Rare skips a slow test unless everything runs, or it has its turn. Faster tests must cover its kind of behaviour.
func Rare(t testing.TB, why string) {
	if !All() && !hasTurn(t) {
		Skip(t, why+"; "+allVariable+"=1 runs it")
	}
}

// OneIn skips a case of a large matrix unless everything runs, or it is among the one in n that Pick chooses.
func OneIn(t testing.TB, n int) {
	if !All() && Pick(t, "case", n) != 0 {
		Skip(t, allVariable+"=1 runs the whole matrix")
	}
}

// Skip skips a test that another command runs. Summaries list only the other skips, which show what a machine lacks.
func Skip(t testing.TB, why string) {
	t.Skip("left out: " + why)
}
