package rooms

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// Decode's row begins with prefill's row, and the rest is zeroed.
func TestAShorterMetadataRowIsPaddedWithZeros(t *testing.T) {
	const decodeBytes = 64
	for _, prefillBytes := range []uint64{48, 64} {
		t.Run(fmt.Sprint(prefillBytes), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				from := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8)
				from.Engines[0].Meta.RowBytes = prefillBytes
				p := &harness.Pair{Cluster: w}
				for n := range 2 {
					p.Nodes = append(p.Nodes, w.Start(fmt.Sprintf("node-%d", n), fmt.Sprintf("10.0.0.%d", n+1)))
				}
				p.Prefill = append(p.Prefill, w.Attach(p.Nodes[0], "p", from, kv.Rank{}, true))
				p.Decode = w.Attach(p.Nodes[1], "d", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8), kv.Rank{}, false)
				for row := range uint32(32) {
					copy(p.Prefill[0].Record(row), bytes.Repeat([]byte{0xab}, decodeBytes))
					copy(p.Decode.Record(row), bytes.Repeat([]byte{0xcd}, decodeBytes)) // left over from an earlier room
				}
				p.Wait()
				got := make(chan []byte)
				go func() {
					defer close(got)
					r, err := p.Decode.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 20})
					if err != nil {
						t.Error(err)
						return
					}
					defer r.Free()
					if result, err := r.Wait(w.Ctx(time.Minute)); err != nil || !result.Complete {
						t.Errorf("%+v, %v", result, err)
						return
					}
					got <- bytes.Clone(p.Decode.Record(r.Place().MetaRow))
				}()
				p.Send(harness.Ask{Room: 1, Length: 20})
				want := make([]byte, decodeBytes-actors.MetaHeader)
				copy(want, bytes.Repeat([]byte{0xab}, int(prefillBytes)-actors.MetaHeader))
				if row := <-got; !bytes.Equal(row, want) {
					t.Errorf("decode has the row\n%x, want\n%x", row, want)
				}
			})
		})
	}
}
