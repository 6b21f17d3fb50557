package failures

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
)

const longestPause = 10 * time.Second

// pauses lists the ways in which the network of a host pauses.
var pauses = map[string]func(f *five, name string){
	"everything": func(f *five, name string) { f.pause(name, longestPause) },
	"only data":  func(f *five, name string) { f.stalled.Store(f.nodes[name].Host, time.Now().Add(longestPause)) },
	"only what it sends": func(f *five, name string) {
		f.stalled.Store(f.nodes[name].Host, time.Now().Add(longestPause))
		for _, m := range f.nodes {
			f.w.Net.CutOneWay(f.nodes[name].Host, m.Host)
		}
		time.AfterFunc(longestPause, f.w.Net.HealAll)
	},
}

// Rooms begin before, during and after a pause, on links that are up or idle. All complete with the right bytes, soon
// after its end.
func TestAPauseOfTheNetworkFailsNoRoom(t *testing.T) {
	for how, pause := range pauses {
		for victim, rest := range map[string]time.Duration{"d": 0, "p1": 35 * time.Second} {
			t.Run(fmt.Sprint(how, " at ", victim), func(t *testing.T) {
				t.Parallel()
				harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
					f := newPatientFive(w)
					w.Net.SetFaults(fabric.DefaultFaults) // a cut drops messages instead of holding them
					o := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
					o.Complete(o.Carry(harness.Ask{Room: 1, Length: 40}, true))
					time.Sleep(rest)
					began := time.Now()
					var rooms sync.WaitGroup
					for i, after := range []time.Duration{0, 100 * time.Millisecond, time.Second, 4 * time.Second, 7 * time.Second, longestPause} {
						rooms.Go(func() {
							time.Sleep(after)
							o.Complete(o.Carry(harness.Ask{Room: uint64(2 + i), Length: 40}, i%2 == 0))
						})
					}
					time.Sleep(100*time.Millisecond + 300*time.Microsecond) // the first room's grant has just arrived
					pause(f, victim)
					rooms.Wait()
					if took := time.Since(began); took < longestPause || took > longestPause+3*time.Second {
						t.Errorf("the last room ended after %v, want within 3s of the pause's end", took)
					}
					o.AtRest()
				})
			})
		}
	}
}

func TestASilentNodeIsLostAfterPeerTimeoutAndAKilledOneAtOnce(t *testing.T) {
	for how, die := range deaths {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			least, most := 14*time.Second, 17*time.Second
			if how == "killed" {
				least, most = 0, harness.NoticedWithin
			}
			harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
				f := newPatientFive(w)
				at := &atomic.Int64{}
				ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
				time.Sleep(2 * time.Second)
				at.Store(time.Now().UnixNano())
				die(f, "d")
				for range 2 {
					l := <-ended
					if l.name == "d" {
						l = <-ended
					}
					if l.Kind != messages.CauseKind_CAUSE_PEER_LOST || l.after < least || l.after > most {
						t.Errorf("%s ended with %+v after %v, want the loss of d after %v to %v", l.name, l.Result, l.after, least, most)
					}
				}
				go f.nodes["d"].Close(w.Ctx(time.Millisecond))     // only ends its goroutines; peers cannot notice
				t.Cleanup(func() { time.Sleep(10 * time.Minute) }) // until the dead node's callers have returned
			})
		})
	}
}

// A room outlasts more silent connections than its writes have posts.
func TestBytesMayStandStillFor30Seconds(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		f := newPatientFive(w)
		o := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
		f.dropWrites("p1", 24*time.Second)
		o.Complete(o.Carry(harness.Ask{Room: 1, Length: 40, Wait: time.Minute}, true))

		f.dropWrites("p1", time.Minute)
		began := time.Now()
		_, got := o.Carry(harness.Ask{Room: 2, Length: 40, Wait: time.Minute}, true)
		if took := time.Since(began); took.Round(time.Second) != 30*time.Second {
			t.Errorf("the room ended after %v, want 30s", took)
		}
		if got.Kind != messages.CauseKind_CAUSE_NO_PROGRESS || !strings.Contains(got.Cause, "no byte landed for 30s") {
			t.Errorf("got %+v, want no progress for 30s", got)
		}
	})
}

// dropWrites makes the writes that a node posts within a time stand still. Unlike those of a stopped node, its fences work.
func (f *five) dropWrites(name string, d time.Duration) {
	f.dropping.Store(f.nodes[name].Host, time.Now().Add(d))
}
