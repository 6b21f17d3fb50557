package rooms

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

func TestRoomsArriveInEitherOrder(t *testing.T) {
	for _, prefillFirst := range []bool{true, false} {
		t.Run(fmt.Sprintf("prefill first %v", prefillFirst), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				p := harness.NewPair(w)
				p.Wait()
				p.Complete(p.Carry(harness.Ask{Room: 7, Length: 100}, prefillFirst))
				p.Complete(p.Carry(harness.Ask{Room: 8, Prefix: 37, Length: 93}, prefillFirst))
				sent, received := p.Carry(harness.Ask{Room: 9, Prefix: 64, Length: 64}, prefillFirst) // all cached: only the metadata row
				p.Complete(sent, received)
				if sent[0].Excused == sent[1].Excused {
					t.Errorf("the two ranks have Excused %v and %v, want false only for the rank that wrote the metadata row", sent[0].Excused, sent[1].Excused)
				}
				p.AtRest()
			})
		})
	}
}

func TestSendsBeforePairingAreQueued(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w) // no Wait, so the handshakes are still to come
		p.Complete(p.Carry(harness.Ask{Room: 1, Length: 50}, true))
		p.AtRest()
	})
}

func TestManyRoomsShareTwoSmallPools(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		const rooms = 40 // of 256 tokens: the prefill pool holds four at once
		done := make(chan bool)
		for i := range rooms {
			go func() {
				sent, received := p.Carry(harness.Ask{Room: uint64(100 + i), Length: 256, Wait: 4 * time.Minute}, i%2 == 0)
				p.Complete(sent, received)
				done <- true
			}()
		}
		for range rooms {
			<-done
		}
		p.AtRest()
	})
}

func TestDeadDecodeNodeEndsItsRoomsWithThatReason(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		ended := make(chan node.Result)
		for _, e := range p.Prefill {
			s, err := e.Open(w.Ctx(time.Minute), node.SendRequest{Room: 5, Tokens: 100})
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				r, _ := s.Wait(w.Ctx(time.Minute))
				s.Free()
				ended <- r
			}()
			e.Fill(5, s.Place(), 0, 50)
			s.Chunk(50)
		}
		if _, err := p.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 5, Prefill: "p", Length: 100}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		w.Crash(p.Nodes[2])
		p.Decode = nil
		since := time.Now()
		for range p.Prefill {
			r := <-ended
			if r.Complete || !strings.Contains(r.Cause, "decode-0") {
				t.Errorf("ended with %+v, want a cause that names decode-0", r)
			}
		}
		if took := time.Since(since); took > 5*time.Second {
			t.Errorf("took %v, want at most 5s", took)
		}
		p.AtRest()
	})
}

func TestDeadPrefillRankFailsItsRoomsAndTheOthersGoOn(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		r, err := p.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 5, Prefill: "p", Length: 100})
		if err != nil {
			t.Fatal(err)
		}
		s, err := p.Prefill[0].Open(w.Ctx(time.Minute), node.SendRequest{Room: 5, Tokens: 100})
		if err != nil {
			t.Fatal(err)
		}
		s.Chunk(100)
		time.Sleep(time.Second)
		w.Crash(p.Nodes[1])
		got, err := r.Wait(w.Ctx(10 * time.Second))
		r.Free()
		s.Free()
		if err != nil || got.Complete || !strings.Contains(got.Cause, "prefill-1") {
			t.Errorf("decode ended with %+v, %v; want a cause that names prefill-1", got, err)
		}
		if got, err := s.Wait(w.Ctx(10 * time.Second)); err != nil || got.Complete || !strings.Contains(got.Cause, "prefill-1") {
			t.Errorf("prefill ended with %+v, %v; want a cause that names prefill-1", got, err)
		}
		p.Prefill = p.Prefill[:1]
		p.AtRest()

		// After the rank restarts at the same address, rooms work again.
		m := w.Start("prefill-1", "10.0.0.2")
		p.Nodes[1] = m
		p.Prefill = append(p.Prefill, w.Attach(m, "p", harness.Layout(t, harness.SmallModel(), 2, 1, 16, kv.NHD, 64), kv.Rank{TP: 1}, true))
		p.Wait()
		p.Complete(p.Carry(harness.Ask{Room: 6, Length: 70}, false))
		p.AtRest()
	})
}

func TestPartitionFailsRoomsAndHeals(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		p.Complete(p.Carry(harness.Ask{Room: 1, Length: 64}, true))
		w.Net.Split([]string{"10.0.0.1", "10.0.0.2"}, []string{"10.0.0.3"})
		w.Data.Cut("10.0.0.1", "10.0.0.3")
		w.Data.Cut("10.0.0.2", "10.0.0.3")
		got := p.Receive(harness.Ask{Room: 2, Length: 64, Wait: 20 * time.Second})
		if got.Complete || got.Cause == "" {
			t.Errorf("a room across the partition: %+v", got)
		}
		time.Sleep(2 * time.Minute) // longer than gossip remembers the dead
		w.Net.HealAll()
		w.Data.Heal("10.0.0.1", "10.0.0.3")
		w.Data.Heal("10.0.0.2", "10.0.0.3")
		p.Wait()
		p.Complete(p.Carry(harness.Ask{Room: 3, Length: 64}, false))
		p.AtRest()
	})
}

func TestAbortOnEitherSideReachesTheOther(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		for i, side := range []string{"prefill", "decode"} {
			room := uint64(10 + i)
			r, err := p.Decode.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: "p", Length: 100})
			if err != nil {
				t.Fatal(err)
			}
			var sends []*node.Send
			for _, e := range p.Prefill {
				s, err := e.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: room, Tokens: 100})
				if err != nil {
					t.Fatal(err)
				}
				s.Chunk(40)
				sends = append(sends, s)
			}
			time.Sleep(time.Second)
			if side == "prefill" {
				sends[1].Abort("the client went away")
			} else {
				r.Abort("the client went away")
			}
			got, err := r.Wait(w.Ctx(10 * time.Second))
			r.Free()
			if err != nil || got.Complete || !strings.Contains(got.Cause, "the client went away") {
				t.Errorf("%s aborts: decode ended with %+v, %v", side, got, err)
			}
			for _, s := range sends {
				s.Free()
				if got, err := s.Wait(w.Ctx(10 * time.Second)); err != nil || got.Complete || !strings.Contains(got.Cause, "the client went away") {
					t.Errorf("%s aborts: prefill ended with %+v, %v", side, got, err)
				}
			}
		}
		p.AtRest()
	})
}

func TestALaterAttemptSupersedes(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		r, err := p.Decode.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 4, Prefill: "p", Length: 64})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		p.Complete(p.Carry(harness.Ask{Room: 4, Attempt: 1, Length: 64}, false))
		got, err := r.Wait(w.Ctx(10 * time.Second))
		r.Free()
		if err != nil || got.Complete || !strings.Contains(got.Cause, "attempt") {
			t.Errorf("the first attempt ended with %+v, %v", got, err)
		}
		p.AtRest()
	})
}

func TestMismatchedDeploymentsAreRefusedBeforeTheFirstRequest(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		other := harness.SmallModel()
		other.Components[0].HeadBytes = 64
		a, b := w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2")
		w.Attach(a, "p", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8), kv.Rank{}, true)
		w.Attach(b, "d", harness.Layout(t, other, 1, 1, 16, kv.NHD, 8), kv.Rank{}, false)
		err := b.WaitPaired(w.Ctx(10*time.Second), "p", "d")
		if err == nil || !strings.Contains(err.Error(), "head_bytes") || !strings.Contains(err.Error(), "64") {
			t.Errorf("got %v, want the field and both values", err)
		}
	})
}

// An engine may still compute into its pages after the room has failed elsewhere, so they must not be
// reused before Free.
func TestPagesBelongToTheCallerUntilFreed(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		const all = 64 * 16 // tokens: every page of the prefill pool
		r, err := p.Decode.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Prefix: all / 2, Length: all})
		if err != nil {
			t.Fatal(err)
		}
		var sends []*node.Send
		for _, e := range p.Prefill {
			s, err := e.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: 1, Tokens: all})
			if err != nil {
				t.Fatal(err)
			}
			s.Chunk(100)
			sends = append(sends, s)
		}
		time.Sleep(time.Second)
		r.Abort("the client went away")
		for _, s := range sends {
			if got, err := s.Wait(w.Ctx(10 * time.Second)); err != nil || got.Complete {
				t.Fatalf("prefill ended with %+v, %v", got, err)
			}
		}
		time.Sleep(2 * time.Minute) // the room is forgotten; its pages are not
		q := node.SendRequest{Room: 2, Tokens: 1, Wait: time.Second}
		if s, err := p.Prefill[0].Prefill.Open(w.Ctx(time.Minute), q); err == nil {
			t.Fatalf("pages %v were given away while their engine may compute into them", s.Pages().Pages)
		}
		for _, s := range sends {
			s.Free()
		}
		r.Free()
		p.Complete(p.Carry(harness.Ask{Room: 3, Length: all}, true))
		p.AtRest()
	})
}
