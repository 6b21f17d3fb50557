package rooms

import (
	"fmt"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// The component "v" is stored in rows of 8 tokens, and the last row is not full. Either that row
// arrives, or both nodes warn that it is not transferred.
func TestAPartialLastRowIsSentOrWarnedAbout(t *testing.T) {
	const tokens = 21
	for _, open := range []bool{true, false} {
		t.Run(fmt.Sprintf("open_row %v", open), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				core, logs := observer.New(zap.WarnLevel)
				w.Log = zap.New(core)
				model := harness.SmallModel()
				model.Components[1].RowTokens, model.Components[1].OpenRow = 8, open
				p := &harness.Pair{Cluster: w}
				for n := range 2 {
					p.Nodes = append(p.Nodes, w.Start(fmt.Sprintf("node-%d", n), fmt.Sprintf("10.0.0.%d", n+1)))
				}
				from, to := harness.Layout(t, model, 1, 1, 16, kv.NHD, 8), harness.Layout(t, model, 1, 1, 8, kv.HND, 8)
				p.Prefill = append(p.Prefill, w.Attach(p.Nodes[0], "p", from, kv.Rank{}, true))
				p.Decode = w.Attach(p.Nodes[1], "d", to, kv.Rank{}, false)
				p.Wait()
				want := 2
				if open {
					want = 0
				}
				if logged := logs.FilterMessage("this pair transfers only part of a request's cache").Len(); logged != want {
					t.Errorf("got %d warnings about a partial transfer, want %d: %v", logged, want, logs.All())
				}
				last := func(e *harness.Engine, at kv.Placement, visit func(row []byte)) {
					e.Layout.EachOpenRow(e.Rank, &at, tokens, func(r kv.Row) { visit(e.Bytes(r)) })
				}
				arrived := make(chan int)
				go func() {
					defer close(arrived)
					r, err := p.Decode.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: tokens})
					if err != nil {
						t.Error(err)
						return
					}
					defer r.Free()
					if result, err := r.Wait(w.Ctx(time.Minute)); err != nil || !result.Complete {
						t.Errorf("%+v, %v", result, err)
						return
					}
					right := 0
					last(p.Decode, r.Place(), func(row []byte) {
						if row[0] == 0xab && row[len(row)-1] == 0xab {
							right++
						}
					})
					arrived <- right
				}()
				s, err := p.Prefill[0].Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: 1, Tokens: tokens})
				if err != nil {
					t.Fatal(err)
				}
				last(p.Prefill[0], s.Place(), func(row []byte) {
					for i := range row {
						row[i] = 0xab
					}
				})
				s.Chunk(tokens)
				if _, err := s.Wait(w.Ctx(time.Minute)); err != nil {
					t.Error(err)
				}
				s.Free()
				rows := 0
				if open {
					rows = 3 * 4 // layers and heads
				}
				if got := <-arrived; got != rows {
					t.Errorf("%d open rows arrived, want %d", got, rows)
				}
			})
		})
	}
}
