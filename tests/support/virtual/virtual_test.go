package virtual

import (
	"sync"
	"testing"
	"time"
)

// With plain synctest.Test, this crashes under the race detector of Go 1.26.
func TestSimultaneousTimersDoNotCrash(t *testing.T) {
	Test(t, func(*testing.T) {
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				for range 20_000 {
					all.Add(1)
					time.AfterFunc(0, all.Done)
				}
			})
		}
		all.Wait()
	})
}
