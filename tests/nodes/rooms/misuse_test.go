package rooms

import (
	"strings"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/tests/support/harness"
)

// However an engine misuses chunks, only data that it declared computed is sent. The room completes with
// the right bytes or fails on both sides, and all pages are freed.
func TestMisusedChunksNeverSendWhatIsNotComputed(t *testing.T) {
	const tokens = 512
	for name, tc := range map[string]struct {
		chunks func(s *node.Send, compute func())
		want   string // part of the cause; "" if the room completes
	}{
		"by layers": {func(s *node.Send, compute func()) { compute(); s.ChunkLayers(tokens, 1); s.Chunk(tokens) }, ""},
		"no layer, before anything is computed": {func(s *node.Send, compute func()) {
			s.ChunkLayers(tokens, 0)
			time.Sleep(time.Second)
			compute()
			s.ChunkLayers(tokens, 1)
			s.Chunk(tokens)
		}, "0 computed layers, want at least 1"},
		"a negative layer": {func(s *node.Send, compute func()) { s.ChunkLayers(tokens, -1); compute(); s.Chunk(tokens) }, "-1 computed layers, want at least 1"},
		"layers go down":   {func(s *node.Send, compute func()) { compute(); s.ChunkLayers(tokens, 2); s.ChunkLayers(tokens, 1) }, "has 1 layers, want more"},
		"layers twice":     {func(s *node.Send, compute func()) { compute(); s.ChunkLayers(tokens, 1); s.ChunkLayers(tokens, 1) }, "has 1 layers, want more"},
		"other tokens amid layers": {func(s *node.Send, compute func()) {
			compute()
			s.ChunkLayers(100, 1)
			s.Chunk(tokens)
		}, "finish that chunk first"},
		"no token":       {func(s *node.Send, compute func()) { s.Chunk(0) }, "ends at token 0"},
		"backwards":      {func(s *node.Send, compute func()) { compute(); s.Chunk(100); s.Chunk(50) }, "ends at token 50, want more than 100"},
		"beyond the end": {func(s *node.Send, compute func()) { compute(); s.Chunk(tokens + 1) }, "at most 512"},
		"never the last": {func(s *node.Send, compute func()) { compute(); s.Chunk(tokens - 1) }, "is not done"},
	} {
		t.Run(name, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				o := harness.NewOne(w)
				r, s := o.Recv(1, tokens), o.Open(1, tokens)
				tc.chunks(s.(*node.Send), func() { o.P.Fill(1, s.Place(), 0, tokens) })
				got, err := r.Wait(w.Ctx(10 * time.Minute))
				if err != nil {
					t.Fatal(err)
				}
				if got.Complete != (tc.want == "") || !strings.Contains(got.Cause, tc.want) {
					t.Errorf("decode's room ended with %+v, want %q", got, tc.want)
				}
				if got.Complete {
					o.D.Check(1, r.Place(), 0, tokens)
				}
				if sent, err := s.Wait(w.Ctx(10 * time.Minute)); err != nil || sent.Complete != got.Complete {
					t.Errorf("prefill's room ended with %v, %v", sent, err)
				}
				s.Free()
				r.Free()
				time.Sleep(time.Minute)
				if h, _ := o.D.Decode.Holding(w.Ctx(time.Minute)); h.PagesFree != h.PagesTotal {
					t.Errorf("decode has %d of %d pages", h.PagesFree, h.PagesTotal)
				}
				if h, _ := o.P.Prefill.Holding(w.Ctx(time.Minute)); h.PagesFree != h.PagesTotal {
					t.Errorf("prefill has %d of %d pages", h.PagesFree, h.PagesTotal)
				}
			})
		})
	}
}
