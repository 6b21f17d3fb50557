package ring

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

// tickUntilFailed lets time pass at the sender until a room has failed.
func (w *world) tickUntilFailed(r *testRoom) {
	for w.run(); r.err == nil && w.now < time.Hour; w.run() {
		w.now += time.Second
		w.step(w.sender, Tick{})
	}
}

func TestASilentLinkIsNotTakenForALateEngine(t *testing.T) {
	const standstill = 2 * time.Minute
	for name, c := range map[string]struct {
		lost     func(*messages.Ring) bool
		released bool // the receiver is of release 0.5.0
		after    time.Duration
		want     string
	}{
		"no answer to an ask":    {lost: func(r *messages.Ring) bool { return r.GetAsk() != nil }, after: standstill, want: "network"},
		"no answer to a table":   {lost: func(r *messages.Ring) bool { return r.GetFilled() != nil }, after: standstill, want: "network"},
		"a late engine":          {lost: func(*messages.Ring) bool { return false }, after: patience, want: "stopped or busy"},
		"one at a released node": {lost: func(r *messages.Ring) bool { return r.GetWait() != nil }, released: true, after: patience, want: "stopped or busy"},
	} {
		w := newWorld(t, 50, 50, 50)
		w.sender.limits.Standstill = standstill
		w.stopped[messages.Engine{Instance: "d"}] = true
		w.takes = func(_ *Machine, effect Effect) bool {
			send, ok := effect.(Send)
			if slot := send.Message.GetSlot(); slot != nil && c.released {
				slot.Answers = false
			}
			return ok && c.lost(send.Message)
		}
		r := w.room("p", "d", slotBytes)
		w.tickUntilFailed(r)
		if !strings.Contains(fmt.Sprint(r.err), c.want) || w.now.Round(5*time.Second) != c.after {
			t.Errorf("%s: got %v after %v, want %q after %v", name, r.err, w.now, c.want, c.after)
		}
	}
}

func TestAScatterAfterTheFenceCountsWhileItsGrantLives(t *testing.T) {
	for name, c := range map[string]struct {
		revoked bool
		err     string
		want    uint64
	}{
		"it succeeds":          {want: slotBytes},
		"it fails":             {err: "no device"},
		"its grant is revoked": {revoked: true},
	} {
		w := newWorld(t, 50, 50, 50)
		w.stopped[messages.Engine{Instance: "d"}] = true
		r := w.room("p", "d", slotBytes)
		w.run()
		w.tamper = func(m *messages.Ring) { t.Errorf("%s: got %v, want no message without a session", name, m) }
		w.step(w.receiver, Fenced{Node: nodes[0]})
		if c.revoked {
			w.step(w.receiver, Revoke{r.post.Grant})
		}
		for id := range w.receiver.orders {
			w.step(w.receiver, Done{Engine: r.post.To, Orders: []uint64{id}, Error: c.err})
		}
		if r.arrived != c.want {
			t.Errorf("%s: %d bytes have arrived, want %d", name, r.arrived, c.want)
		}
	}
}
