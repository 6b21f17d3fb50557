package backlog

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/engine"
	"kvferry/messages/codes"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

const backlog = 4 * time.Minute

func TestABacklogThatMovesFailsNothing(t *testing.T) {
	extent.Slow(t)
	for _, p := range []plugin{vllm, vllmAtOnce, sglang} {
		for _, path := range allPaths {
			for _, decodes := range [][]int{{2}, {1, 2, 2, 4}} {
				shape{plugin: p, path: path, decodes: decodes, roomTakes: backlog / rooms}.run(t, func(t *testing.T, f *fleet) {
					began := time.Now()
					f.complete(f.burst(rooms)...)
					if took := time.Since(began); took < backlog-time.Second || took > sglangLimit {
						t.Errorf("the rooms took %v, want about %v", took, backlog)
					}
				})
			}
		}
	}
}

func TestRoomsWhoseSumsWaitFailNothing(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := shape{plugin: vllm, path: "direct", decodes: []int{2}, sumTakes: 4 * time.Second}.start(w)
		f.complete(f.burst(1)...) // no later write waits for a probe
		f.complete(f.burst(rooms)...)
	})
}

func TestARoomThatPassesItsLimitWhileBytesFlowBlamesTheLink(t *testing.T) {
	const limit = time.Minute
	atDecode, atPrefill, concurrent := vllm, vllm, sglang
	atDecode.receive.OpenedLimit = limit
	atPrefill.open.Limit = limit
	concurrent.receive.Limit = limit
	for _, p := range []plugin{atDecode, atPrefill, concurrent} {
		for _, path := range allPaths {
			shape{plugin: p, path: path, decodes: []int{2}, roomTakes: 10 * time.Second}.run(t, func(t *testing.T, f *fleet) {
				all := f.burst(12)
				f.complete(all[:5]...)
				blameLink(t, limit, all[8:])
			})
		}
	}
}

// SGLang's own time-out comes before the node's.
func TestAnEnginesTimeOutWhileBytesFlowBlamesTheLink(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := shape{plugin: sglang, path: "ring", decodes: []int{2}, roomTakes: 10 * time.Second}.start(w)
		all := f.burst(12)
		time.Sleep(time.Minute)
		f.decode[0][1].Call(engine.Abort{Handle: 12, Reason: "late", Code: codes.TimedOut})
		f.complete(all[:11]...)
		blameLink(t, time.Minute, all[11:])
	})
}

func TestRoomsThatPassTheirLimitWhileOnlySumsWaitBlameNoLink(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := vllm
		p.receive.OpenedLimit = time.Minute
		f := shape{plugin: p, path: "direct", decodes: []int{2}, sumTakes: 4 * time.Second}.start(w)
		f.complete(f.burst(1)...) // no later write waits for a probe
		last := f.burst(rooms)[rooms-1]
		f.running.Wait()
		if last.Complete || last.Code == codes.SlowLink || strings.Contains(last.Cause, "link") {
			t.Errorf("got %+v, want a failure that does not blame the link", last.Result)
		}
	})
}

func blameLink(t *testing.T, limit time.Duration, all []*room) {
	t.Helper()
	for _, r := range all {
		if r.Code != codes.SlowLink || !strings.Contains(r.Cause, "the link is too slow") || r.took < limit || r.took > limit+15*time.Second {
			t.Errorf("room %d: got %+v after %v, want a slow link after %v", r.number, r.Result, r.took, limit)
		}
	}
}

// failSoon requires that rooms end at vLLM's limit for silence. It may count from the first reminder, which comes after 5 s.
func (f *fleet) failSoon(faultAfter time.Duration, all ...*room) {
	f.w.T.Helper()
	f.running.Wait()
	for _, r := range all {
		if took := r.took - faultAfter; r.Complete || r.Code == codes.SlowLink || took < 28*time.Second || took > 36*time.Second {
			f.w.T.Errorf("room %d: got %+v, %v after the fault; want a stall after 30 s to 35 s", r.number, r.Result, took)
			return
		}
	}
}

// The healthy rank's reminders, before or after its Done, must not speak for the one that hangs.
func TestAPrefillRankThatNeverWritesEndsItsRoomSoon(t *testing.T) {
	for _, path := range allPaths {
		for _, tp := range []int{1, 2} {
			shape{plugin: vllm, path: path, decodes: []int{tp}, roomTakes: 10 * time.Second}.run(t, func(t *testing.T, f *fleet) {
				f.failSoon(0, f.ask(0, tokens, 0), f.ask(0, tokens, 1))
				if !slices.Contains(networkPaths, path) {
					return // these engines read a failure only after their open copies
				}
				ahead := f.burst(8)
				f.failSoon(0, f.ask(0, tokens, 0), f.ask(0, tokens, 1))
				f.complete(ahead...)
			})
		}
	}
}

func TestALinkThatCarriesNothingEndsItsBacklogSoon(t *testing.T) {
	extent.Slow(t)
	for _, path := range networkPaths {
		for _, decodes := range [][]int{{2}, {1, 2, 2, 4}, {1, 1, 1, 1, 1, 1}} {
			for _, after := range []time.Duration{0, 2 * time.Second} {
				shape{plugin: vllm, path: path, decodes: decodes, roomTakes: 800 * time.Millisecond}.run(t, func(t *testing.T, f *fleet) {
					f.complete(f.burst(len(decodes))...) // the probes pass
					all := f.burst(rooms)
					time.Sleep(after)
					f.dead.Store(true)
					f.failSoon(after, all[rooms/2:]...)
				})
			}
		}
	}
}
