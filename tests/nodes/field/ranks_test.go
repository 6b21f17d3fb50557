package field

import (
	"fmt"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// One of two ranks on either side aborts or refuses a request, before or after the others open it. All
// other ranks fail at once and free their pages, and the next attempt completes.
func TestOneRankThatGivesUpFailsAllRanksAtOnce(t *testing.T) {
	withFixture(t, func(f *fixture) {
		d := kv.Deployment{Model: harness.SmallModel(), TP: 2}
		p, q := f.side("p", d, 16, true), f.side("d", d, 16, false)
		f.begin([]*side{p}, []*side{q})
		room := uint64(0)
		for _, prefill := range []bool{true, false} {
			for victim := range 2 {
				for _, refused := range []bool{true, false} {
					for _, late := range []bool{true, false} {
						room++
						what := fmt.Sprintf("prefill %v, rank %d, refused %v, late %v", prefill, victim, refused, late)
						r := f.room(p, q, askOf(room, 100))
						give := func() { r.giveUp(prefill, victim, refused) }
						if !late {
							give()
							time.Sleep(time.Second)
						}
						for i := range 2 {
							if !prefill || i != victim {
								r.sendOn(i)
							}
							if prefill || i != victim {
								r.receiveOn(i)
							}
						}
						if late {
							time.Sleep(time.Second)
							give()
						}
						allRefused := len(r.sends)+len(r.receives) == 0
						if got := r.end(1100 * time.Millisecond); got.Complete || got.Cause == "" && !allRefused {
							t.Errorf("%s: the others ended with %+v", what, got)
						}
						time.Sleep(100 * time.Millisecond)
						for _, e := range append(p.engines[:2:2], q.engines...) {
							if h := f.holding(e); h.PagesFree != h.PagesTotal {
								t.Errorf("%s: %s holds %+v", what, e.Rank, h)
							}
						}
						if got := f.room(p, q, harness.Ask{Room: room, Attempt: 1, Length: 100}).carry(time.Second); !got.Complete {
							t.Errorf("%s: the next attempt ended with %+v", what, got)
						}
					}
				}
			}
		}
	})
}

// giveUp opens the room on one rank and aborts it. If refused is set, it sends an oversized request
// instead.
func (r *attempt) giveUp(prefill bool, rank int, refused bool) {
	tokens := r.Length
	if refused {
		tokens = 10_000
	}
	var err error
	if prefill {
		var s *node.Send
		if s, err = r.from.engines[rank].Prefill.Open(r.f.Ctx(time.Minute), node.SendRequest{Room: r.Room, Tokens: tokens}); err == nil {
			s.Abort("one rank gave up")
			s.Free()
		}
	} else {
		var s *node.Receive
		if s, err = r.to.engines[rank].Decode.Receive(r.f.Ctx(time.Minute), node.ReceiveRequest{Room: r.Room, Prefill: r.from.name, Length: tokens}); err == nil {
			s.Abort("one rank gave up")
			s.Free()
		}
	}
	if refused != (err != nil) {
		r.f.T.Errorf("room %d: a request of %d tokens: %v", r.Room, tokens, err)
	}
}
