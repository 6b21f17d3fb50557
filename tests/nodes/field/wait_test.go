package field

import (
	"context"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// withPair runs a test with one engine on each side.
func withPair(t *testing.T, prefillPages, decodePages uint32, test func(f *fixture, p, d *side)) {
	t.Helper()
	withFixture(t, func(f *fixture) {
		p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, prefillPages, true)
		d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, decodePages, false)
		f.begin([]*side{p}, []*side{d})
		test(f, p, d)
	})
}

// Prefill holds its pages only for the caller's Wait. Decode arrives after they have gone to another
// request; its room must expire without a byte written.
func TestALateReceiverGetsNothingFromAnExpiredSource(t *testing.T) {
	withPair(t, 8, 32, func(f *fixture, p, d *side) {
		late := f.room(p, d, harness.Ask{Room: 1, Length: 128, Wait: 2 * time.Second}) // all pages of the source
		if err := late.send(); err != nil {
			t.Error(err)
		}
		late.compute(128)
		late.endSends(2200 * time.Millisecond)
		time.Sleep(500 * time.Millisecond)
		next := f.room(p, d, harness.Ask{Room: 2, Length: 128})
		if err := next.send(); err != nil {
			t.Error(err)
		}
		next.compute(128)
		time.Sleep(500 * time.Millisecond)
		if err := late.receive(); err != nil {
			t.Error(err)
		}
		got := late.endReceives(time.Second)
		if got.Complete || got.Kind != messages.CauseKind_CAUSE_EXPIRED || got.Bytes > 0 || !strings.Contains(got.Cause, "2s") {
			t.Errorf("the late receiver ended with %+v, want it expired, with how long the source was held", got)
		}
		if err := next.receive(); err != nil {
			t.Error(err)
		}
		if got := next.end(time.Second); !got.Complete {
			t.Errorf("the request after it ended with %+v", got)
		}
	})
}

// A transfer that begins in time may outlast prefill's Wait.
func TestASourceIsHeldWhileItIsRead(t *testing.T) {
	withSlowWrite(t, 2*time.Second, func(f *fixture, p, d *side) {
		r := f.room(p, d, harness.Ask{Room: 1, Length: 128, Wait: 2 * time.Second})
		if err := r.send(); err != nil {
			t.Error(err)
		}
		r.compute(128)
		time.Sleep(1900 * time.Millisecond)
		r.Wait = 0 // decode has more time
		if err := r.receive(); err != nil {
			t.Error(err)
		}
		since := time.Now()
		if got := r.end(5 * time.Second); !got.Complete || time.Since(since) < 2*time.Second {
			t.Errorf("the room ended with %+v after %v", got, time.Since(since))
		}
	})
}

// At whatever stage prefill gives up a request, decode gets the reason.
func TestDecodeFailsAtOnceWhenPrefillGivesUp(t *testing.T) {
	withPair(t, 16, 64, func(f *fixture, p, d *side) {
		expectCause := func(what string, r *attempt, why string) {
			t.Helper()
			if got := r.end(time.Second); got.Complete || !strings.Contains(got.Cause, why) {
				t.Errorf("%s: decode ended with %+v, want %q", what, got, why)
			}
		}
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Error(err)
			}
		}
		r := f.room(p, d, harness.Ask{Room: 1, Length: 100})
		must(r.send())
		r.sends[0].Abort("prompt too long")
		time.Sleep(time.Second)
		must(r.receive())
		expectCause("before decode asked", r, "prompt too long")

		r = f.room(p, d, harness.Ask{Room: 2, Length: 100})
		must(r.send())
		r.compute(60)
		time.Sleep(time.Second)
		r.sends[0].Abort("out of memory")
		must(r.receive())
		expectCause("with sends queued", r, "out of memory")

		r = f.begun(p, d, harness.Ask{Room: 3, Length: 100}, 20)
		r.compute(40)
		time.Sleep(time.Second)
		r.sends[0].Abort("the scheduler gave up")
		expectCause("after the second chunk of five", r, "the scheduler gave up")

		// Prefill's pool holds 256 tokens, so it refuses a request that decode has already opened.
		r = f.room(p, d, harness.Ask{Room: 4, Length: 300})
		must(r.receive())
		time.Sleep(time.Second)
		if err := r.send(); err == nil {
			t.Error("a request that is larger than the pool was opened")
		}
		expectCause("refused for its length, decode first", r, "the pool has 16")

		r = f.room(p, d, harness.Ask{Room: 5, Length: 300})
		if err := r.send(); err == nil {
			t.Error("a request that is larger than the pool was opened")
		}
		time.Sleep(time.Second)
		must(r.receive())
		expectCause("refused for its length, decode later", r, "the pool has 16")

		// The caller gives up while the request is queued for pages.
		big := f.room(p, d, harness.Ask{Room: 6, Length: 256})
		must(big.send())
		r = f.room(p, d, harness.Ask{Room: 7, Length: 100})
		must(r.receive())
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if _, err := p.engines[0].Prefill.Open(ctx, node.SendRequest{Room: 7, Tokens: 100}); err == nil {
			t.Error("a request got pages of a full pool")
		}
		expectCause("while it waited for pages", r, "stopped waiting")
		big.sends[0].Abort("enough")
		big.endSends(time.Second)
	})
}

// Decode drops a request in six ways, fifty times each. Prefill frees its pages without waiting for the
// timeout.
func TestADroppedRequestFreesItsSourceAtOnce(t *testing.T) {
	withPair(t, 16, 16, func(f *fixture, p, d *side) {
		next := uint64(1)
		ask := func(q node.ReceiveRequest) {
			t.Helper()
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
			defer cancel()
			q.Prefill = p.name
			if _, err := d.engines[0].Decode.Receive(ctx, q); err == nil {
				t.Errorf("%+v was opened", q)
			}
		}
		full := f.room(p, d, askOf(1, 160)) // leaves too few decode pages for another request
		arrived := func(r *attempt, computed uint64, after time.Duration) {
			if err := r.receive(); err != nil {
				t.Error(err)
				return
			}
			r.compute(computed)
			time.Sleep(after)
			r.receives[0].Abort("the client went away")
		}
		for _, way := range []struct {
			name string
			drop func(r *attempt, n time.Duration)
		}{
			{"too long for decode", func(r *attempt, _ time.Duration) { ask(node.ReceiveRequest{Room: r.Room, Length: 10_000}) }},
			{"refused for its prefix", func(r *attempt, _ time.Duration) { ask(node.ReceiveRequest{Room: r.Room, Prefix: 101, Length: 100}) }},
			{"refused for its length", func(r *attempt, _ time.Duration) { ask(node.ReceiveRequest{Room: r.Room}) }},
			{"given up when it had arrived", func(r *attempt, _ time.Duration) { arrived(r, 60, 0) }},
			{"given up when prefill was done", func(r *attempt, n time.Duration) { arrived(r, 100, n*20*time.Microsecond) }},
			{"given up in decode's queue", func(r *attempt, _ time.Duration) {
				if len(full.receives) == 0 {
					if err := full.receive(); err != nil {
						t.Error(err)
					}
				}
				ask(node.ReceiveRequest{Room: r.Room, Length: 100})
			}},
		} {
			for n := range time.Duration(50) {
				next++
				r := f.room(p, d, askOf(next, 100))
				if err := r.send(); err != nil {
					t.Errorf("%s: %v", way.name, err)
					return
				}
				r.compute(50)
				time.Sleep(n * time.Millisecond)
				way.drop(r, n)
				r.end(time.Second)
				time.Sleep(50 * time.Millisecond)
				if h := f.holding(p.engines[0]); h.PagesFree != h.PagesTotal {
					t.Errorf("%s: the source holds %+v", way.name, h)
					return
				}
			}
		}
		full.receives[0].Abort("enough")
		full.endReceives(time.Second)
	})
}

func askOf(room, length uint64) harness.Ask { return harness.Ask{Room: room, Length: length} }

// Decode never opens the room and sends no notice. Prefill frees its pages when Wait expires.
func TestAnUnclaimedSourceIsFreedAtItsTimeout(t *testing.T) {
	withPair(t, 16, 16, func(f *fixture, p, d *side) {
		r := f.room(p, d, harness.Ask{Room: 1, Length: 100, Wait: 30 * time.Second})
		if err := r.send(); err != nil {
			t.Error(err)
		}
		r.compute(100)
		r.endSends(31 * time.Second)
		time.Sleep(50 * time.Millisecond)
		if h := f.holding(p.engines[0]); h.PagesFree != h.PagesTotal {
			t.Errorf("the source holds %+v", h)
		}
	})
}
