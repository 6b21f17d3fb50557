package cluster_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest/observer"

	"kvferry/cluster"
)

// A node that joins with a wrong key, no key or another cluster label logs the likely cause once. The seed
// logs the failure at most once a minute.
func TestAJoiningNodeLogsAGossipKeyMismatch(t *testing.T) {
	const key = "0123456789abcdef"
	a := startNode(t, "a", "127.0.0.1:0", func(c *cluster.Config) { c.Keys = keyring(t, key) })
	for name, change := range map[string]func(*cluster.Config){
		"key":     func(c *cluster.Config) { c.Keys = keyring(t, "another key, 16.") },
		"no-key":  func(*cluster.Config) {},
		"cluster": func(c *cluster.Config) { c.Keys, c.Label = keyring(t, key), "other" },
	} {
		t.Run(name, func(t *testing.T) {
			b := startNode(t, name, "127.0.0.1:0", seeds(a), change)
			logged := func() *observer.ObservedLogs { return b.logs.FilterMessageSnippet("no seed lets this node join") }
			for stop := time.Now().Add(20 * time.Second); logged().Len() == 0; time.Sleep(10 * time.Millisecond) {
				if time.Now().After(stop) {
					t.Fatalf("got the log %v", b.logs.All())
				}
			}
			time.Sleep(500 * time.Millisecond) // the node retries every 200 ms
			if n := logged().Len(); n != 1 {
				t.Errorf("the warning was logged %d times, want once", n)
			}
			if why := fmt.Sprint(logged().All()[0].ContextMap()["tried"]); !strings.Contains(why, "the seed probably has a different gossip key or cluster name") {
				t.Errorf("got the log %s", why)
			}
		})
	}
	if n := a.logs.FilterMessageSnippet("could decrypt").Len(); n > 2 {
		t.Errorf("the seed logged %d decryption failures, want at most 2", n)
	}
}
