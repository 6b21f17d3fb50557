package failures

import (
	"fmt"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// Requests with a limit of an hour keep coming while the news of a kill spreads, and afterwards.
func TestNoRequestForAKilledPrefillWaitsForItsLimit(t *testing.T) {
	for _, killed := range []int{1, 2} {
		t.Run(fmt.Sprintf("%d of 2 ranks", killed), func(t *testing.T) {
			harness.TestLossIn(t, []harness.Mode{harness.Named}, func(t *testing.T, w *harness.Cluster) {
				p := harness.NewPair(w)
				p.Wait()
				p.Complete(p.Carry(harness.Ask{Room: 1, Length: 8}, true))
				for _, m := range p.Nodes[:killed] {
					w.Crash(m)
				}
				var rooms []harness.Receive
				for room := range uint64(8) { // the last comes after 25 s
					time.Sleep(100 * time.Millisecond << room)
					r, err := p.Decode.Receive(w.Ctx(time.Second), node.ReceiveRequest{Room: 2 + room, Prefill: "p", Length: 8, Wait: time.Hour})
					if err != nil {
						t.Fatal(err)
					}
					rooms = append(rooms, r)
				}
				soon := w.Ctx(7 * time.Second)
				for i, r := range rooms {
					got, err := r.Wait(soon)
					if err != nil || got.Kind != messages.CauseKind_CAUSE_PEER_LOST {
						t.Fatalf("request %d: got %+v and %v, want a lost peer", i, got, err)
					}
					r.Free()
				}
			})
		})
	}
}

func TestARequestFailsAfterSixSecondsOnceItsLinkIsGivenUp(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		f := newPatientFive(w)
		cut := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["q"]}}
		ask := func(room uint64) harness.Ask {
			return harness.Ask{Room: room, Length: 8, From: "q", Wait: 4 * time.Minute}
		}
		cut.Complete(cut.Carry(ask(1), true))
		w.Data.Cut(f.nodes["q"].Host, f.nodes["d"].Host)
		cut.Receive(ask(2)) // it ends with the link
		time.Sleep(time.Second)

		stop := f.keepBusy([]string{"p0", "p1"}, "d", 1<<20)
		began := time.Now()
		got := cut.Receive(ask(3))
		if took := time.Since(began); got.Code != codes.Outage || took.Round(time.Second) != 6*time.Second {
			t.Errorf("got %+v after %v, want the code %s after 6s", got, took, codes.Outage)
		}
		stop()

		w.Data.Heal(f.nodes["q"].Host, f.nodes["d"].Host)
		f.paired()
		cut.Complete(cut.Carry(ask(4), false))
	})
}
