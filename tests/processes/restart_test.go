package processes

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// A process is killed under load and restarted with the same name and address, first at decode
// and then at prefill. The other nodes keep working, and all pairs recover. With two nodes per role,
// there are pairs that include the restarted node and pairs that do not.
func TestAProcessRestartedInPlacePairsAgain(t *testing.T) {
	extent.Long(t, "waits for processes to be replaced")
	for _, provider := range []string{"tcp", "shm"} {
		t.Run(provider, func(t *testing.T) {
			// Loopback addresses that are unique to this test process.
			at := func(i int) string { return fmt.Sprintf("127.%d.%d.%d", 64+os.Getpid()>>8%64, os.Getpid()%256, 10+i) }
			names := []string{"p0", "p1", "d0", "d1"}
			start := func(i int) *driven {
				return drive(t, "", names[i], i < 2, kv.Deployment{Model: harness.ModelOf(1, 1, 64), PageTokens: 1, Layout: kv.NHD}, 8192,
					"--bind", at(i)+":7946", "--join", at(0)+":7946", "--join", at(3)+":7946", "--providers", provider)
			}
			var nodes [4]*driven
			for i := range nodes {
				nodes[i] = start(i)
			}
			var room atomic.Uint64
			carry := func(p, d *driven, tokens uint64, wait time.Duration) error {
				return drivenRoom(p, d, room.Add(1), tokens, wait)
			}
			all := func(what string, rooms int, within time.Duration) {
				t.Helper()
				var pairs sync.WaitGroup
				for _, p := range nodes[:2] {
					for _, d := range nodes[2:] {
						pairs.Go(func() {
							for range rooms {
								if err := carry(p, d, 1200, within); err != nil { // in 1200 pages
									t.Errorf("%s: %v", what, err)
									return
								}
							}
						})
					}
				}
				pairs.Wait()
			}
			all("at first", 1, 30*time.Second)
			for _, victim := range []int{3, 1} {
				var over atomic.Bool
				var load sync.WaitGroup
				for _, pair := range [][2]*driven{{nodes[0], nodes[2]}, {nodes[1], nodes[3]}} {
					load.Go(func() {
						for !over.Load() {
							err := carry(pair[0], pair[1], 400, 2*time.Second)
							if err != nil && (pair[0] == nodes[0] && pair[1] == nodes[2] || strings.Contains(err.Error(), "reported no outcome")) {
								t.Errorf("under load: %v", err)
							}
							time.Sleep(20 * time.Millisecond)
						}
					})
				}
				time.Sleep(300 * time.Millisecond)
				nodes[victim].kill()
				time.Sleep(100 * time.Millisecond)
				over.Store(true)
				nodes[victim] = start(victim)
				all("after "+names[victim]+" was replaced", 1, 10*time.Second)
				load.Wait()
				all("long rooms after "+names[victim]+" was replaced", 4, 10*time.Second)
			}
			for _, n := range nodes {
				select {
				case <-n.ended:
					t.Errorf("%s has ended:\n%s", n.name, n.log.all())
				default:
				}
			}
		})
	}
}
