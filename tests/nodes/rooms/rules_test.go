package rooms

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

func TestRanksOfOneInstanceMayShareANode(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		a, b := w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2")
		pl := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
		dl := harness.Layout(t, harness.SmallModel(), 2, 1, 8, kv.HND, 128)
		p := w.Attach(a, "p", pl, kv.Rank{}, true)
		var ds []*harness.Engine
		for tp := range 2 {
			ds = append(ds, w.Attach(b, "d", dl, kv.Rank{TP: tp}, false))
		}
		if err := b.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			t.Fatal(err)
		}
		var rs []*node.Receive
		for _, d := range ds {
			r, err := d.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 64})
			if err != nil {
				t.Fatal(err)
			}
			rs = append(rs, r)
		}
		s, err := p.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: 1, Tokens: 64})
		if err != nil {
			t.Fatal(err)
		}
		p.Fill(1, s.Place(), 0, 64)
		s.Chunk(64)
		since := time.Now()
		got, err := s.Wait(w.Ctx(5 * time.Minute))
		t.Logf("send %+v %v after %v", got, err, time.Since(since))
		if !got.Complete {
			t.Error("not complete")
		}
		for i, r := range rs {
			if got, err := r.Wait(w.Ctx(5 * time.Minute)); !got.Complete {
				t.Fatalf("decode rank %d: got %+v and error %v, want complete", i, got, err)
			}
			ds[i].Check(1, r.Place(), 0, 64)
		}
	})
}

func TestTwoInstancesMayShareNodes(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		a, b := w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2")
		pl := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
		dl := harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 128)
		d := w.Attach(b, "d", dl, kv.Rank{}, false)
		p := w.Attach(a, "p", pl, kv.Rank{}, true)
		q := w.Attach(a, "q", pl, kv.Rank{}, true)
		for _, n := range []string{"p", "q"} {
			if err := a.WaitPaired(w.Ctx(30*time.Second), n, "d"); err != nil {
				t.Fatal(err)
			}
		}
		for i, e := range []*harness.Engine{p, q} {
			room := uint64(i + 1)
			r, err := d.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: []string{"p", "q"}[i], Length: 64})
			if err != nil {
				t.Fatal(err)
			}
			s, err := e.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: room, Tokens: 64})
			if err != nil {
				t.Fatal(err)
			}
			e.Fill(room, s.Place(), 0, 64)
			s.Chunk(64)
			got, err := s.Wait(w.Ctx(5 * time.Minute))
			if !got.Complete {
				t.Errorf("instance %d: %+v %v", i, got, err)
			}
			r.Wait(w.Ctx(time.Minute))
			r.Free()
		}
	})
}

// A failed room's source pages must not go to the next room while its caller still computes.
func TestSourcePagesOfAFailedRoomAreNotReusedUnderItsCaller(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		r1 := o.Recv(1, 512)
		s1 := o.Open(1, 512)
		o.P.Fill(1, s1.Place(), 0, 100)
		s1.Chunk(100)
		time.Sleep(time.Second)
		r1.Abort("client went away") // prefill's caller does not know yet and keeps computing
		time.Sleep(time.Second)
		r2 := o.Recv(2, 512)
		s2 := o.Open(2, 512)
		o.P.Fill(2, s2.Place(), 0, 512)
		o.P.Fill(1, s1.Place(), 100, 200) // the step that was under way for room 1
		s1.Chunk(200)
		s2.Chunk(512)
		if got, err := r2.Wait(w.Ctx(time.Minute)); !got.Complete {
			t.Error(got, err)
		}
		o.D.Check(2, r2.Place(), 0, 512)
		r2.Free()
	})
}

// Attempt 0 of a room is aborted while it waits for its prefill instance. Attempt 1 of that room must not
// block the engine's queue, even if attempt 0 has not closed yet.
func TestAnEndedAttemptDoesNotBlockOtherRooms(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		// Prefill instance "x" does not exist, so the room waits for it.
		r, err := o.D.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 4, Prefill: "x", Length: 64, Wait: 10 * time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		r.Abort("client went away")
		if got, err := r.Wait(w.Ctx(time.Second)); err != nil {
			t.Fatal(got, err)
		}
		go o.D.Decode.Receive(w.Ctx(9*time.Minute), node.ReceiveRequest{Room: 4, Attempt: 1, Prefill: "p", Length: 64, Wait: 9 * time.Minute})
		time.Sleep(time.Second)
		since := time.Now()
		_, err = o.D.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 5, Prefill: "p", Length: 64, Wait: 5 * time.Minute})
		if err != nil || time.Since(since) > time.Second {
			h, _ := o.D.Decode.Holding(w.Ctx(time.Second))
			t.Errorf("an unrelated room: %v after %v; %+v", err, time.Since(since), h)
		}
		time.Sleep(12 * time.Minute)
	})
}

// Both attempts are queued for pages.
func TestALaterAttemptSupersedesOneThatWaits(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		big := o.Open(1, 1024)
		opened := [2]chan error{make(chan error, 1), make(chan error, 1)}
		for attempt := range uint32(2) {
			go func() {
				s, err := o.P.Prefill.Open(w.Ctx(10*time.Minute), node.SendRequest{Room: 2, Attempt: attempt, Tokens: 64, Wait: 5 * time.Minute})
				if s != nil {
					time.AfterFunc(20*time.Second, func() { s.Abort("x") })
				}
				opened[attempt] <- err
			}()
			time.Sleep(time.Second)
		}
		big.Abort("enough")
		big.Free()
		for attempt, want := range []error{node.ErrSuperseded, nil} {
			select {
			case err := <-opened[attempt]:
				if !errors.Is(err, want) {
					t.Errorf("attempt %d: got error %v, want %v", attempt, err, want)
				}
			case <-time.After(10 * time.Second):
				t.Error("the later attempt waits for the earlier one instead of superseding it")
				time.Sleep(10 * time.Minute)
				return
			}
		}
	})
}

// Prefill knows a room from its grant, and the room fails while Open waits for pages. Open must fail, or
// its caller would never get a result.
func TestRoomThatFailedWhileItsCallerWaitedForPagesIsNotOpened(t *testing.T) {
	for _, cut := range []bool{false, true} {
		t.Run(fmt.Sprint("acknowledgements lost ", cut), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				o := harness.NewOne(w)
				big := o.Open(1, 1024)
				r := o.Recv(2, 64)
				time.Sleep(time.Second) // the grant comes to prefill
				var s *node.Send
				opened := make(chan error, 1)
				go func() {
					var err error
					s, err = o.P.Prefill.Open(w.Ctx(10*time.Minute), node.SendRequest{Room: 2, Tokens: 64, Wait: 2 * time.Minute})
					opened <- err
				}()
				time.Sleep(time.Second)
				if cut {
					w.Net.CutOneWay("10.0.0.1", "10.0.0.2")
				}
				r.Abort("client went away")
				time.Sleep(500 * time.Millisecond)
				big.Abort("enough")
				big.Free()
				err := <-opened
				t.Log("open:", err)
				if err != nil {
					w.Net.HealAll()
					return
				}
				w.Net.HealAll()
				since := time.Now()
				got, err := s.Wait(w.Ctx(5 * time.Minute))
				t.Errorf("a room that decode aborted was opened; its caller got %+v, %v after %v", got, err, time.Since(since))
			})
		})
	}
}

// Prefill knows a room from its grant, and the caller gives up while it waits for pages.
func TestAbortingAQueuedGrantedRoomLeaksNothing(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		big := o.Open(1, 1024)
		r := o.Recv(2, 512)
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := o.P.Prefill.Open(ctx, node.SendRequest{Room: 2, Tokens: 512, Wait: 5 * time.Minute})
		t.Log(err)
		got, _ := r.Wait(w.Ctx(time.Minute))
		t.Log(got)
		time.Sleep(time.Second)
		big.Abort("enough")
		big.Free()
		time.Sleep(10 * time.Second)
		h, _ := o.P.Prefill.Holding(w.Ctx(time.Second))
		t.Logf("%+v", h)
		if h.Rooms != 0 || h.PagesFree != h.PagesTotal || h.Waiting != 0 {
			t.Errorf("all callers gave up, but prefill holds %+v", h)
		}
	})
}

func TestFreeBeforeTheOutcomeLeaksNoPages(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		r := o.Recv(1, 64)
		s := o.Open(1, 64)
		o.P.Fill(1, s.Place(), 0, 64)
		r.Free() // the caller leaves without waiting for the result
		s.Chunk(64)
		got, _ := s.Wait(w.Ctx(time.Minute))
		time.Sleep(time.Minute)
		h, _ := o.D.Decode.Holding(w.Ctx(time.Second))
		if h.PagesFree != h.PagesTotal {
			t.Errorf("complete %v, and %d of %d pages are free", got.Complete, h.PagesFree, h.PagesTotal)
		}
	})
}

func TestSameRoomIsRefusedWhileItsPagesAreHeld(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		r, s := o.Recv(1, 64), o.Open(1, 64)
		o.P.Fill(1, s.Place(), 0, 64)
		s.Chunk(64)
		if got, err := r.Wait(w.Ctx(time.Minute)); !got.Complete {
			t.Error(got, err)
		}
		time.Sleep(3 * time.Minute) // the record expires while decode computes
		if again, err := o.D.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 64}); err == nil {
			t.Error("the room opened a second time")
			again.Free()
		}
		r.Free()
		time.Sleep(time.Second)
		h, _ := o.D.Decode.Holding(w.Ctx(time.Second))
		if h.PagesFree != h.PagesTotal {
			t.Errorf("%d of %d pages are free", h.PagesFree, h.PagesTotal)
		}
	})
}

func TestBadRequestsAreRefused(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		for _, q := range []node.ReceiveRequest{
			{Room: 1, Prefill: "", Length: 64},
			{Room: 2, Prefill: "p", Prefix: 1 << 62, Length: 1 << 62},
			{Room: 3, Prefill: "nobody", PrefillDP: -1, Length: 64},
		} {
			r, err := o.D.Decode.Receive(w.Ctx(time.Minute), q)
			if err != nil {
				continue
			}
			got, err := r.Wait(w.Ctx(time.Minute))
			t.Errorf("%+v: opened, then %+v %v", q, got, err)
		}
	})
}

// Two rooms each need a whole pool and reach the two sides in opposite orders. Both must complete: decode
// learns that room 2 fills prefill's pool, so it gives room 1 no pages yet.
func TestTwoFullPoolsDoNotWaitForEachOther(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		since := time.Now()
		done := make(chan node.Result)
		recv := func(room uint64) {
			r, err := o.D.Decode.Receive(w.Ctx(10*time.Minute), node.ReceiveRequest{Room: room, Prefill: "p", Length: 1024, Wait: 5 * time.Minute})
			if err != nil {
				done <- node.Result{Cause: err.Error()}
				return
			}
			got, _ := r.Wait(w.Ctx(10 * time.Minute))
			r.Free()
			done <- got
		}
		send := func(room uint64) {
			s, err := o.P.Prefill.Open(w.Ctx(10*time.Minute), node.SendRequest{Room: room, Tokens: 1024, Wait: 5 * time.Minute})
			if err != nil {
				done <- node.Result{Cause: err.Error()}
				return
			}
			s.Chunk(1024)
			got, _ := s.Wait(w.Ctx(10 * time.Minute))
			s.Free()
			done <- got
		}
		go recv(1)
		go send(2)
		time.Sleep(time.Second)
		go send(1)
		go recv(2)
		for range 4 {
			got := <-done
			if !got.Complete || time.Since(since) > time.Minute {
				t.Errorf("%v after %v: %s", got.Complete, time.Since(since), got.Cause)
			}
		}
	})
}

// Decode sends inquiries to learn which queued requests have pages at prefill. Its queue holds 70 requests
// for an absent prefill instance. A request behind them has pages at prefill, and must get pages at decode.
func TestInquiriesReachTheWholeQueue(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		recv := func(room uint64, prefill string, out chan error) {
			_, err := o.D.Decode.Receive(w.Ctx(10*time.Minute), node.ReceiveRequest{Room: room, Prefill: prefill, Length: 96 * 8 / 2, Wait: 5 * time.Minute})
			if out != nil {
				out <- err
			}
		}
		for i := range 70 {
			go recv(uint64(100+i), "elsewhere", nil)
		}
		time.Sleep(time.Second)
		o.Open(1, 64*4)
		out := make(chan error, 1)
		go func() {
			_, err := o.D.Decode.Receive(w.Ctx(10*time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 64 * 4, Wait: 5 * time.Minute})
			out <- err
		}()
		select {
		case err := <-out:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(20 * time.Second):
			h, _ := o.D.Decode.Holding(w.Ctx(time.Second))
			t.Errorf("a room that prefill has announced gets no pages: %+v", h)
		}
		time.Sleep(12 * time.Minute)
	})
}

// Decode drops a queued request, and prefill must fail without waiting for its timeout.
func TestDroppedWaitingDecodeRoomIsDeclined(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		x := o.Open(1, 512)
		r := o.Recv(1, 1024) // holds the pool
		s := o.Open(2, 512)
		defer x.Abort("x")
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		o.D.Decode.Receive(ctx, node.ReceiveRequest{Room: 2, Prefill: "p", Length: 512, Wait: 5 * time.Minute})
		since := time.Now()
		got, err := s.Wait(w.Ctx(10 * time.Minute))
		t.Log(got, err)
		if time.Since(since) > 5*time.Second {
			t.Errorf("prefill ended after %v: %s", time.Since(since), got.Cause)
		}
		r.Abort("x")
	})
}
