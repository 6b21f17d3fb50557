package rooms

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// completes runs a room in the background and requires it to complete.
func completes(all *sync.WaitGroup, o *harness.Instances, room, length uint64, in order, hold time.Duration) {
	all.Go(func() {
		if err := move(o, room, length, in, hold); err != nil {
			o.Cluster.T.Errorf("room %d: %v", room, err)
		}
	})
	time.Sleep(time.Millisecond)
}

func TestAnIdleDecodeInstanceFailsNothing(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		var all sync.WaitGroup
		busy := deploy(w, 1, "busy", "idle")[0]
		completes(&all, busy, 1, 1024, prefillFirst, 3*time.Second)
		for room := range uint64(100) {
			completes(&all, busy, 100+room, 64, together, 0)
			time.Sleep(25 * time.Millisecond)
		}
		all.Wait()
	})
}

func TestASlowDecodeInstanceDoesNotStopPrefillForOthers(t *testing.T) {
	for _, tp := range []int{1, 2} {
		for _, in := range []order{together, prefillFirst} {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				var all sync.WaitGroup
				both := deploy(w, tp, "slow", "other")
				completes(&all, both[0], 1, 960, prefillFirst, forever)
				for room := range uint64(40) {
					all.Go(func() { move(both[0], 100+room, 64, together, 900*time.Millisecond) })
					time.Sleep(time.Millisecond)
				}
				since := time.Now()
				if err := move(both[1], 999, 256, in, 0); err != nil || time.Since(since) > 3*time.Second {
					t.Errorf("tp %d, %s: %v after %v", tp, in, err, time.Since(since))
				}
				all.Wait()
			})
		}
	}
}

// Decode opens rooms that need most or all of its pool, and prefill opens them 100 ms later. In between,
// 30 more rooms arrive on both sides. The two pools must not deadlock.
func TestAShortDelayAtPrefillFailsNoRoom(t *testing.T) {
	for _, length := range []uint64{64, 900} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			var all sync.WaitGroup
			o := deploy(w, 2, "d")[0]
			for room := range 1024 / length {
				completes(&all, o, room, length, skewed, 0)
			}
			time.Sleep(40 * time.Millisecond)
			for room := range uint64(30) {
				completes(&all, o, 100+room, 64, together, 0)
			}
			all.Wait()
		})
	}
}

func TestALongQueueDoesNotFloodTheLink(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		const ranks, queued = 2, 60
		var envelopes atomic.Int64
		count, _ := harness.PanicOnce(func(string) bool { return true }, func(m any) bool {
			if _, ok := actor.UnwrapEnvelopeMessage(m).(*messages.Envelope); ok {
				envelopes.Add(1)
			}
			return false
		})
		w.Config = func(_ string, c *node.Config) { count(c) }
		var all sync.WaitGroup
		o := deploy(w, ranks, "d")[0]
		completes(&all, o, 1, 1024, prefillFirst, 4*time.Second)
		for room := range uint64(queued) {
			completes(&all, o, 100+room, 64, together, 0)
		}
		time.Sleep(2 * time.Second)
		envelopes.Store(0)
		time.Sleep(time.Second)
		if n := envelopes.Load(); n == 0 || n > 3*ranks*queued {
			t.Errorf("%d messages in a second, want about one question and one answer per request and prefill rank", n)
		}
		all.Wait()
	})
}

// One caller opens a large room on two prefill ranks and two decode ranks, one rank after the other.
func TestRanksMayOpenARoomInAnyOrder(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o, ctx := deploy(w, 2, "d")[0], w.Ctx(time.Hour)
		for room := range uint64(256) {
			sides := []uint64{room & 3, room >> 2 & 3, room >> 4 & 3, room >> 6}
			if 1<<sides[0]|1<<sides[1]|1<<sides[2]|1<<sides[3] != 15 {
				continue
			}
			var abort func(string)
			for _, side := range sides {
				var opened interface {
					Abort(string)
					Free()
				}
				var err error
				if side < 2 {
					opened, err = o.Prefill[side].Prefill.Open(ctx, node.SendRequest{Room: room, Tokens: 800, Wait: 2 * time.Second})
				} else {
					opened, err = o.Decode[side-2].Decode.Receive(ctx, node.ReceiveRequest{Room: room, Prefill: "p", Length: 800, Wait: 2 * time.Second})
				}
				if err != nil {
					t.Errorf("order %s: %v", fmt.Sprint(sides), err)
					return
				}
				opened.Free()
				abort = opened.Abort
			}
			abort("all sides are open")
			time.Sleep(100 * time.Millisecond)
		}
	})
}
