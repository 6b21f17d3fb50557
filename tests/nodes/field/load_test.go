package field

import (
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// The decode pool holds 32 rooms. For ten seconds, requests arrive twice as fast as it can serve them,
// with jitter between the two sides. Rooms keep completing, the only cause of failure is lack of
// capacity, and every request ends.
func TestABurstIsServedOrRefusedAndDrains(t *testing.T) {
	extent.Long(t, "640 rooms")
	burst(t, 640, time.Second/64, time.Second)
}

// Rooms complete in waves, as decode frees their pages.
func TestTwoThousandRoomsAtOnceAreServedOrRefused(t *testing.T) {
	extent.Long(t, "2,000 rooms")
	burst(t, int(harness.Fewer(2000)), 0, 2*time.Second)
}

// held is the heap limit for a burst: 16 KiB for each of 2,000 queued rooms, including both sides and
// their callers.
const held = 2000 * 16 << 10

// heap returns the live heap size in bytes.
func heap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// burst sends requests, one per pause, to a decode pool with space for 32. The time between two
// completions must not exceed maxGap.
func burst(t *testing.T, requests int, pause, maxGap time.Duration) {
	t.Helper()
	withFixture(t, func(f *fixture) {
		const wait = 5 * time.Second
		m := harness.ModelOf(1, 1, 16)
		p := f.side("p", kv.Deployment{Model: m}, 40*4, true)
		d := f.side("d", kv.Deployment{Model: m}, 32*4, false)
		f.begin([]*side{p}, []*side{d})
		rng := rand.New(rand.NewPCG(5, 6))
		var last atomic.Int64 // time of the last completion
		last.Store(time.Now().UnixNano())
		var complete, refused atomic.Int64
		// Decode cannot tell that a room has expired because it waited in prefill's queue. Only prefill's result shows that.
		expiredAtDecode, refusedAtPrefill := make([]bool, requests+1), make([]bool, requests+1)
		ended := func(role string, room uint64, got node.Result, since time.Time) {
			if took := time.Since(since); took > 2*wait {
				t.Errorf("room %d: %s ended after %v", room, role, took)
			}
			switch {
			case got.Complete:
				complete.Add(1)
			case got.Kind == messages.CauseKind_CAUSE_NO_CAPACITY:
				refused.Add(1)
				if role == "prefill" {
					refusedAtPrefill[room] = true
				}
			case got.Kind == messages.CauseKind_CAUSE_EXPIRED && role == "decode":
				expiredAtDecode[room] = true
			default:
				t.Errorf("room %d: %s ended with %+v, want it complete or refused for lack of capacity", room, role, got)
			}
		}
		var all sync.WaitGroup
		before := heap()
		for n := range uint64(requests) {
			time.Sleep(pause)
			late := [2]time.Duration{time.Duration(rng.IntN(50)) * time.Millisecond, time.Duration(rng.IntN(50)) * time.Millisecond}
			all.Go(func() { // prefill computes for 100 ms
				time.Sleep(late[0])
				r, since := f.room(p, d, harness.Ask{Room: n + 1, Length: 64, Wait: wait}), time.Now()
				if err := r.send(); err != nil {
					ended("prefill", r.Room, refusal(err), since)
					return
				}
				time.Sleep(100 * time.Millisecond)
				r.compute(64)
				r.endSends(2 * wait)
				ended("prefill", r.Room, r.sent[0], since)
			})
			all.Go(func() { // decode holds its pages for a second
				time.Sleep(late[1])
				r, since := f.room(p, d, harness.Ask{Room: n + 1, Length: 64, Wait: wait}), time.Now()
				if err := r.receive(); err != nil {
					ended("decode", r.Room, refusal(err), since)
					return
				}
				got := r.wait1(r.receives[0].Wait, 2*wait)
				ended("decode", r.Room, got, since)
				if got.Complete {
					r.check(0)
					now := time.Now().UnixNano()
					if gap := time.Duration(now - last.Swap(now)); gap > maxGap {
						t.Errorf("no room was complete for %v", gap)
					}
					time.Sleep(time.Second)
				}
				r.receives[0].Free()
			})
		}
		time.Sleep(60 * time.Millisecond) // until all requests have arrived
		holds := heap() - before
		t.Logf("%d requests hold %.1f MB", requests, float64(holds)/1e6)
		if holds > held {
			t.Errorf("%d requests hold %d bytes, want at most %d", requests, holds, held)
		}
		all.Wait()
		for room, expired := range expiredAtDecode {
			if expired && !refusedAtPrefill[room] {
				t.Errorf("room %d has expired at decode, although prefill had capacity for it", room)
			}
		}
		t.Logf("%d callers are complete, %d were refused", complete.Load(), refused.Load())
		// Decode serves 32 rooms a second while requests arrive or wait. The test passes at half that rate: a
		// burst reaches the sides in different orders, and they take a while to hold pages for the same rooms.
		served := 2 * 32 * int64((time.Duration(requests)*pause+wait)/time.Second)
		if n := complete.Load(); n < served/2 || n == int64(requests)*2 {
			t.Errorf("%d of %d callers are complete, want about %d", n, requests*2, served)
		}
	})
}
