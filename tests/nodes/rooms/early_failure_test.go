package rooms

import (
	"context"
	"fmt"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// queueAtDecode fills decode's pool and queues room 7 behind it. The channel gets the error of Receive.
func queueAtDecode(w *harness.Cluster, o *harness.One) <-chan error {
	if err := move(instances(w, o), 1, 1024, together, forever); err != nil {
		w.T.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := o.D.Decode.Receive(w.Ctx(time.Hour), node.ReceiveRequest{Room: 7, Prefill: "p", Length: 64, Wait: 10 * time.Minute})
		ended <- err
	}()
	time.Sleep(10 * time.Millisecond)
	return ended
}

// A request ends at decode before the two sides of its room are in contact. Prefill's side must fail too,
// without waiting for its timeout.
func TestPrefillLearnsWhatDecodeGaveUpBeforeTheyMet(t *testing.T) {
	receive := func(w *harness.Cluster, e *harness.Engine, dp int) {
		if _, err := e.Decode.Receive(w.Ctx(time.Second), node.ReceiveRequest{Room: 7, Prefill: "p", PrefillDP: dp, Length: 64}); err == nil {
			w.T.Error("decode took the request")
		}
	}
	replace := func(w *harness.Cluster, o *harness.One) {
		o.P.Prefill.Detach(w.Ctx(time.Minute))
		o.P = w.Attach(o.A, "p", o.PrefillLayout, kv.Rank{}, true)
	}
	for _, c := range []struct {
		name         string
		queued, late bool // late skips the variant in which prefill opens the room before end runs
		end          func(*harness.Cluster, *harness.One)
	}{
		{"incompatible", false, false, func(w *harness.Cluster, o *harness.One) {
			odd := w.Attach(o.B, "odd", harness.Layout(w.T, harness.ModelOf(1, 2, 16), 1, 1, 16, kv.NHD, 64), kv.Rank{}, false)
			time.Sleep(100 * time.Millisecond)
			receive(w, odd, 0)
		}},
		{"wrong dp rank", false, false, func(w *harness.Cluster, o *harness.One) { receive(w, o.D, 3) }},
		{"detached", true, false, func(w *harness.Cluster, o *harness.One) { o.D.Decode.Detach(w.Ctx(time.Minute)) }},
		{"closed", true, false, func(w *harness.Cluster, o *harness.One) { o.B.Down = true; o.B.Close(w.Ctx(100 * time.Millisecond)) }},
		{"killed", true, false, func(w *harness.Cluster, o *harness.One) { w.Crash(o.B) }},
		{"prefill attached again", false, true, func(w *harness.Cluster, o *harness.One) { o.Recv(7, 64); replace(w, o) }},
		{"aborted, then prefill attached again", false, true, func(w *harness.Cluster, o *harness.One) {
			o.Recv(7, 64).Abort("the client left")
			time.Sleep(time.Second)
			replace(w, o)
		}},
		{"prefill moved to another node", false, true, func(w *harness.Cluster, o *harness.One) {
			o.Recv(7, 64)
			w.Crash(o.A)
			time.Sleep(10 * time.Second)
			o.P = w.Attach(w.Start("c", "10.0.0.3"), "p", o.PrefillLayout, kv.Rank{}, true)
		}},
	} {
		for late := range map[bool]bool{true: true, c.late: true} {
			t.Run(fmt.Sprint(c.name, ", prefill comes late: ", late), func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					o := harness.NewOne(w)
					if c.queued {
						queueAtDecode(w, o)
					}
					ended := make(chan node.Result, 1)
					send := func() {
						ended <- (&harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}}).Send(harness.Ask{Room: 7, Length: 64, Wait: time.Minute})[0]
					}
					if !late {
						go send()
						time.Sleep(time.Millisecond)
					}
					if c.end(w, o); late {
						time.Sleep(5 * time.Second)
						go send()
					}
					since := time.Now()
					if got := <-ended; got.Complete || time.Since(since) > harness.NoticedWithin {
						t.Errorf("prefill ended after %v with %+v", time.Since(since), got)
					}
				})
			})
		}
	}
}

func TestQueuedDecodeLearnsWhatPrefillGaveUp(t *testing.T) {
	for name, end := range map[string]func(*harness.Cluster, *harness.One){
		"aborted": func(w *harness.Cluster, o *harness.One) { o.Open(7, 64).Abort("the client left") },
		"refused": func(w *harness.Cluster, o *harness.One) {
			o.P.Prefill.Open(w.Ctx(time.Second), node.SendRequest{Room: 7, Tokens: 1 << 20})
		},
		"detached": func(w *harness.Cluster, o *harness.One) { o.Open(7, 64); o.P.Prefill.Detach(w.Ctx(time.Minute)) },
		"killed":   func(w *harness.Cluster, o *harness.One) { o.Open(7, 64); time.Sleep(time.Millisecond); w.Crash(o.A) },
	} {
		t.Run(name, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				o := harness.NewOne(w)
				ended := queueAtDecode(w, o)
				end(w, o)
				since := time.Now()
				if err := <-ended; err == nil || time.Since(since) > harness.NoticedWithin {
					t.Errorf("decode ended after %v with %v", time.Since(since), err)
				}
			})
		})
	}
}

func TestTheDeciderDoesNotOutwaitItsLimitForAMissingRank(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o, since := deploy(w, 2, "d")[0], time.Now()
		o.Decode = o.Decode[:1]
		if _, got := o.Carry(harness.Ask{Room: 1, Length: 64, Wait: 3 * time.Second}); got[0].Complete || time.Since(since) > 4*time.Second {
			t.Errorf("ended after %v with %+v", time.Since(since), got)
		}
	})
}

func TestARankThatIsDetachedAfterItsVoteReportsNoFailure(t *testing.T) {
	for _, side := range []string{"prefill", "decode"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			o, ask := deploy(w, 2, "d")[0], harness.Ask{Room: 1, Length: 64}
			go (&harness.Pair{Cluster: w, Decode: o.Decode[0]}).Receive(ask)
			detach := map[string]func(context.Context) error{"prefill": o.Prefill[1].Prefill.Detach, "decode": o.Decode[1].Decode.Detach}[side]
			time.AfterFunc(time.Second, func() { detach(w.Ctx(time.Minute)) })
			sent, received := (&harness.Instances{Cluster: w, Prefill: o.Prefill[1:], Decode: o.Decode[1:]}).Carry(ask)
			if got := map[string]node.Result{"prefill": sent[0], "decode": received[0]}[side]; got.Kind != messages.CauseKind_CAUSE_UNKNOWN_OUTCOME {
				t.Errorf("%s: got %+v, want an unknown outcome", side, got)
			}
		})
	}
}

func TestNewEnginesMayReuseTheNumberOfARoomThatWasOpen(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		o.Recv(1, 64)
		o.Open(1, 64)
		time.Sleep(time.Second)
		o.D.Decode.Detach(w.Ctx(time.Minute))
		o.P.Prefill.Detach(w.Ctx(time.Minute))
		time.Sleep(time.Second)
		o.P, o.D = w.Attach(o.A, "p", o.PrefillLayout, kv.Rank{}, true), w.Attach(o.B, "d", o.DecodeLayout, kv.Rank{}, false)
		instances(w, o).Completes(harness.Ask{Room: 1, Length: 64})
	})
}
