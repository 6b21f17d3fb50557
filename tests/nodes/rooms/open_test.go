package rooms

import (
	"context"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// The caller's context expires while the engine is busy. The engine opens the room afterwards and must
// not keep its pages for the departed caller.
func TestOpenWhoseContextEndsLeaksNothing(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		o.A.Hold(o.P.Prefill.ID(), 2*time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := o.P.Prefill.Open(ctx, node.SendRequest{Room: 2, Tokens: 512})
		t.Log(err)
		time.Sleep(5 * time.Minute)
		h, _ := o.P.Prefill.Holding(w.Ctx(time.Minute))
		if h.PagesFree != h.PagesTotal {
			t.Errorf("no room is open, but only %d of %d pages are free: %+v", h.PagesFree, h.PagesTotal, h)
		}
	})
}

// Two kinds of caller must not affect an open room with the same ID: a duplicate caller that stops
// waiting, and a caller whose room ended long ago.
func TestACallerAffectsOnlyItsOwnRoom(t *testing.T) {
	extent.Slow(t)
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		const room, tokens = 1, 512
		opened := func() (*node.Send, *node.Receive) {
			s, r := o.Open(room, tokens), o.Recv(room, tokens)
			s.Chunk(256)
			return s.(*node.Send), r.(*node.Receive)
		}
		ends := func(when string, s *node.Send, r *node.Receive) {
			t.Helper()
			s.Chunk(tokens)
			for _, wait := range []func(context.Context) (node.Result, error){s.Wait, r.Wait} {
				if got, err := wait(w.Ctx(time.Minute)); err != nil || !got.Complete {
					t.Errorf("%s: the room ended with %+v, %v, want complete", when, got, err)
				}
			}
			for _, e := range []interface {
				Holding(context.Context) (actors.Holding, error)
			}{o.P.Prefill, o.D.Decode} {
				if h, err := e.Holding(w.Ctx(time.Minute)); err != nil || h.PagesFree == h.PagesTotal {
					t.Errorf("%s: the caller has not freed its pages and all %d are free, %v", when, h.PagesTotal, err)
				}
			}
		}

		s1, r1 := opened()
		o.A.Hold(o.P.Prefill.ID(), 2*time.Second)
		o.B.Hold(o.D.Decode.ID(), 2*time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if _, err := o.P.Prefill.Open(ctx, node.SendRequest{Room: room, Tokens: tokens}); err == nil {
			t.Error("prefill opened the room twice")
		}
		ctx, cancel = context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if _, err := o.D.Decode.Receive(ctx, node.ReceiveRequest{Room: room, Prefill: "p", Length: tokens}); err == nil {
			t.Error("decode opened the room twice")
		}
		ends("second caller", s1, r1)
		s1.Free()
		r1.Free()
		time.Sleep(time.Hour) // the room is forgotten, and its id may be used again

		s2, r2 := opened()
		s1.Chunk(tokens)
		s1.Abort("late")
		r1.Abort("late")
		s1.Free()
		r1.Free()
		ends("old caller", s2, r2)
		s1.Free()
		r1.Free()
		ends("old caller, after the end", s2, r2)
		s2.Free()
		r2.Free()
	})
}
