package backlog

import (
	"fmt"
	"testing"
	"time"

	"kvferry/tests/support/harness"
)

// gpuPatience is how long both engines wait for a kernel that holds a GPU.
const gpuPatience = 5 * time.Minute

// withEachRank runs a test for a rank of each side, on each path that needs its GPU.
func withEachRank(t *testing.T, plugins []plugin, test func(*testing.T, *fleet, *harness.Engine)) {
	for _, p := range plugins {
		for _, path := range []string{"ring", "direct", "peer", "fabric"} {
			for _, side := range []string{"prefill", "decode"} {
				t.Run(fmt.Sprint(side, "'s GPU"), func(t *testing.T) {
					shape{plugin: p, path: path, decodes: []int{2}, roomTakes: 100 * time.Millisecond}.run(t, func(t *testing.T, f *fleet) {
						test(t, f, map[string]*harness.Engine{"prefill": f.prefill[1], "decode": f.decode[0][1]}[side])
					})
				})
			}
		}
	}
}

// hold leaves the orders of an engine unanswered for a time, in which its process gives signs of life.
func (f *fleet) hold(e *harness.Engine, d time.Duration) {
	e.Stop(true)
	f.running.Go(func() {
		for range d / time.Second {
			e.Alive()
			time.Sleep(time.Second)
		}
		e.Stop(false)
	})
}

func TestAKernelThatHoldsAGPUForMinutesFailsNothing(t *testing.T) {
	withEachRank(t, []plugin{vllm, vllmAtOnce, sglang}, func(t *testing.T, f *fleet, e *harness.Engine) {
		const held = gpuPatience - 15*time.Second
		f.complete(f.burst(1)...) // drivers have less time for an outbox
		f.hold(e, held)
		all := f.burst(4)
		f.complete(all...)
		if all[0].took < held {
			t.Errorf("a room took %v, want it to wait %v for the GPU", all[0].took, held)
		}
	})
}

func TestAGPUThatHangsEndsItsRoomsAfterFiveMinutes(t *testing.T) {
	withEachRank(t, []plugin{vllm}, func(t *testing.T, f *fleet, e *harness.Engine) {
		f.complete(f.burst(1)...)
		f.hold(e, gpuPatience+time.Minute)
		f.failSoon(gpuPatience-30*time.Second, f.burst(4)...)
	})
}

func TestAFrozenRankEndsItsBacklogSoon(t *testing.T) {
	withEachRank(t, []plugin{vllm, vllmAtOnce, sglang}, func(t *testing.T, f *fleet, e *harness.Engine) {
		f.complete(f.burst(1)...)
		e.Alive()
		e.Stop(true)
		time.AfterFunc(time.Minute, func() { e.Stop(false) }) // a frozen rank of decode reads its failures only then
		f.failSoon(0, f.burst(rooms)...)
	})
}
