package rooms

import (
	"context"
	"errors"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// The decode engine's actor panics, and the rank is attached again while its grants are being revoked.
func TestAttachAgainWaitsForTheEndOfTheOldEngine(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		inject, killed := harness.PanicOnce(harness.EngineActor("d-dp0-pp0-cp0-tp0"), func(m any) bool {
			_, ok := m.(*actors.RoomEffects)
			return ok
		})
		w.Config = func(host string, c *node.Config) {
			inject(c)
			if host == "10.0.0.2" {
				c.Embed.Providers[0] = harness.SlowRevoke(c.Embed.Providers[0])
			}
		}
		o := harness.NewOne(w)
		o.Recv(1, 64)
		s := o.Open(1, 64)
		o.P.Fill(1, s.Place(), 0, 64)
		s.Chunk(32)
		time.Sleep(5 * time.Millisecond)
		if !killed.Load() {
			t.Fatal("not killed")
		}
		o.D = w.Attach(o.B, "d", o.DecodeLayout, kv.Rank{}, false)
		if err := o.B.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		r := o.Recv(2, 64)
		s = o.Open(2, 64)
		o.P.Fill(2, s.Place(), 0, 64)
		s.Chunk(64)
		got, err := r.Wait(w.Ctx(5 * time.Minute))
		if !got.Complete {
			t.Errorf("a room after the engine was attached again: %+v, %v", got, err)
		}
		r.Free()
	})
}

func TestASecondDetachWaitsForTheGrants(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		var slow *harness.SlowRevoker
		w.Config = func(host string, c *node.Config) {
			if host == "10.0.0.2" {
				slow = harness.SlowRevoke(c.Embed.Providers[0])
				c.Embed.Providers[0] = slow
			}
		}
		o := harness.NewOne(w)
		o.Recv(1, 64)
		s := o.Open(1, 64)
		o.P.Fill(1, s.Place(), 0, 64)
		s.Chunk(32)
		time.Sleep(5 * time.Millisecond)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
		defer cancel()
		if err := o.D.Decode.Detach(ctx); err == nil {
			t.Fatal("the first Detach succeeded, want a time-out")
		}
		if err := o.D.Decode.Detach(w.Ctx(time.Minute)); err != nil || slow.Pending() > 0 {
			t.Errorf("the second Detach: got error %v and %d open grants, want neither", err, slow.Pending())
		}
		time.Sleep(10 * time.Second)
	})
}

func TestCallsOnADetachedEngineAreAnswered(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		if err := o.P.Prefill.Detach(w.Ctx(time.Minute)); err != nil {
			t.Fatal(err)
		}
		since := time.Now()
		_, err := o.P.Prefill.Open(w.Ctx(time.Hour), node.SendRequest{Room: 2, Tokens: 512})
		if !errors.Is(err, node.ErrDetached) || time.Since(since) > time.Second {
			t.Errorf("Open on a detached engine: got %v after %v, want ErrDetached at once", err, time.Since(since))
		}
	})
}

// No room is open during Close, but one request is queued until it expires.
func TestDrainEndsWhenTheLastQueuedRequestExpires(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		s := o.Open(1, 1024)
		r := o.Recv(1, 1024)
		o.P.Fill(1, s.Place(), 0, 1024)
		s.Chunk(1024)
		if got, err := r.Wait(w.Ctx(time.Minute)); !got.Complete {
			t.Fatal(got, err)
		}
		go o.D.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 2, Prefill: "p", Length: 64, Wait: 10 * time.Second})
		time.Sleep(time.Second)
		since := time.Now()
		if err := o.B.Close(w.Ctx(5 * time.Minute)); err != nil {
			t.Errorf("close: %v after %v", err, time.Since(since))
		}
		o.B.Down = true
	})
}

// The context of Close expires during the drain.
func TestCloseNeverReturnsWhileTheProviderRuns(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		closed := make(chan struct{})
		w.Config = func(host string, c *node.Config) {
			if host == "10.0.0.2" {
				c.Embed.Providers[0] = &harness.WatchClose{Provider: c.Embed.Providers[0], Closed: closed}
			}
		}
		o := harness.NewOne(w)
		o.Recv(1, 64)
		err := o.B.Close(w.Ctx(time.Second))
		t.Log(err)
		select {
		case <-closed:
		default:
			t.Error("Close returned before the provider was closed")
		}
		o.B.Down = true
		time.Sleep(time.Minute)
	})
}

func TestDrainEndsWhenAnEngineDies(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		inject, killed := harness.PanicOnce(harness.EngineActor("d-dp0-pp0-cp0-tp0"), func(m any) bool {
			_, ok := m.(*actors.AbortRoom)
			return ok
		})
		w.Config = func(host string, c *node.Config) { inject(c) }
		o := harness.NewOne(w)
		r := o.Recv(1, 64)
		go func() { time.Sleep(time.Second); r.Abort("x") }()
		since := time.Now()
		if err := o.B.Close(w.Ctx(2 * time.Minute)); err != nil {
			t.Errorf("close: %v after %v", err, time.Since(since))
		}
		o.B.Down = true
		if !killed.Load() {
			t.Fatal("not killed")
		}
	})
}
