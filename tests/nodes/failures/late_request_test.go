package failures

import (
	"fmt"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// Requests with a limit of an hour keep coming while the news of a kill spreads, and afterwards.
func TestNoRequestForAKilledPrefillWaitsForItsLimit(t *testing.T) {
	for _, killed := range []int{1, 2} {
		t.Run(fmt.Sprintf("%d of 2 ranks", killed), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				w.Mode = harness.Named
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
