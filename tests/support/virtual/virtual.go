// Package virtual runs tests in virtual time.
package virtual

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// one counts the running synctest bubbles and holds the GOMAXPROCS to restore after the last.
var one struct {
	sync.Mutex
	bubbles, before int
}

// Test wraps synctest.Test. Under the race detector it sets GOMAXPROCS to 1 while f runs. Go 1.26 keeps
// one detector context for all timers of a bubble (timers.raceCtx in runtime/time.go); two threads that
// run timers at once corrupt its stack and cause a SIGSEGV. Races are still detected, because detection
// relies on happens-before order and not on parallelism.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if RaceDetector {
		one.Lock()
		if one.bubbles == 0 {
			one.before = runtime.GOMAXPROCS(1)
		}
		one.bubbles++
		one.Unlock()
		defer func() {
			one.Lock()
			defer one.Unlock()
			one.bubbles--
			if one.bubbles == 0 {
				runtime.GOMAXPROCS(one.before)
			}
		}()
	}
	synctest.Test(t, f)
}
