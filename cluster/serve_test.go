package cluster

import (
	"context"
	"strconv"
	"sync"
	"testing"
)

// This test relies on the race detector.
func TestAnnounceIsSafeForConcurrentUse(t *testing.T) {
	g, err := Start(context.Background(), Config{Name: "a", Bind: "127.0.0.1:0", Address: "127.0.0.1:1"}, func(Event) {})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() { g.Announce(Engines{Instances: []string{"instance-" + strconv.Itoa(i)}}) })
	}
	all.Wait()
}
