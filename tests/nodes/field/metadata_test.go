package field

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// runMany runs rooms of 20 tokens, atOnce at a time, with random pauses between their steps. Each room's
// metadata record is checked.
func (f *fixture) runMany(from, to *side, rooms, atOnce int) {
	rng, next := rand.New(rand.NewPCG(1, 2)), atomic.Int64{}
	var mu sync.Mutex
	pause := func() {
		mu.Lock()
		d := time.Duration(rng.IntN(30)) * time.Millisecond
		mu.Unlock()
		time.Sleep(d)
	}
	var all sync.WaitGroup
	for range atOnce {
		all.Go(func() {
			for n := next.Add(1); n <= int64(rooms); n = next.Add(1) {
				r := f.begun(from, to, harness.Ask{Room: uint64(n), Length: 20, Wait: time.Minute}, 0)
				var stages sync.WaitGroup
				for i := range r.sends {
					stages.Go(func() { pause(); r.computeOn(i, 10); pause(); r.computeOn(i, 20) })
				}
				stages.Wait()
				if got := r.end(10 * time.Second); !got.Complete {
					f.T.Errorf("room %d ended with %+v", n, got)
				}
				pause()
			}
		})
	}
	all.Wait()
}

// Every pipeline stage fills a metadata record. Decode must get that of the last stage, in whatever
// order the stages finish, with nothing left from the row's previous request.
func TestOnlyTheLastStageWritesTheMetadata(t *testing.T) {
	withFixture(t, func(f *fixture) {
		m := harness.ModelOf(4, 2, 16)
		p := f.side("p", kv.Deployment{Model: m, PP: 4}, 64, true)
		d := f.side("d", kv.Deployment{Model: m, MetaRows: 8}, 64, false)
		f.begin([]*side{p}, []*side{d})
		f.runMany(p, d, 200, 12)
	})
}

// 64 concurrent requests share four metadata rows.
func TestEachRequestGetsItsOwnMetadata(t *testing.T) {
	withFixture(t, func(f *fixture) {
		m := harness.ModelOf(1, 1, 16)
		p := f.side("p", kv.Deployment{Model: m}, 128, true)
		d := f.side("d", kv.Deployment{Model: m, MetaRows: 4}, 64, false)
		f.begin([]*side{p}, []*side{d})
		f.runMany(p, d, 500, 64)
	})
}

// A metadata row that arrives with another room's number is detected.
func TestStrayMetadataFailsOnlyItsRoom(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.configure(func(_ string, c *node.Config) { c.Verify = "off" }) // or the sums would notice first
		var stray atomic.Pointer[[]byte]
		f.Fate = func(from, _ string, _ *rdma.Write) mem.Fate {
			if row := stray.Load(); from == "10.0.0.1" && row != nil {
				binary.LittleEndian.PutUint64(*row, 77) // the room number in the row's header
			}
			return mem.Fate{}
		}
		p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 32, true)
		d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 32, false)
		f.begin([]*side{p}, []*side{d})
		other := f.begun(p, d, askOf(2, 40), 20)
		r := f.begun(p, d, askOf(1, 20), 0)
		meta := p.engines[0].KV.Meta
		row := p.engines[0].Memory[meta.Region].Bytes()[meta.Offset+uint64(r.sends[0].MetaRow())*meta.RowBytes:][:8]
		stray.Store(&row)
		r.compute(20)
		if got := r.end(time.Second); got.Complete || got.Kind != messages.CauseKind_CAUSE_META_MISMATCH {
			t.Errorf("the room ended with %+v, want a metadata mismatch", got)
		}
		stray.Store(nil)
		other.compute(40)
		if got := other.end(time.Second); !got.Complete {
			t.Errorf("the other room ended with %+v", got)
		}
	})
}
