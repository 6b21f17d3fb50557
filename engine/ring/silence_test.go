package ring

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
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
		lost  func(*messages.Ring) bool
		after time.Duration
		want  string
	}{
		"no answer to an ask":  {lost: func(r *messages.Ring) bool { return r.GetAsk() != nil }, after: standstill, want: "network"},
		"no answer to a table": {lost: func(r *messages.Ring) bool { return r.GetFilled() != nil }, after: standstill, want: "network"},
		"a late engine":        {lost: func(*messages.Ring) bool { return false }, after: patience, want: "may be stopped"},
	} {
		w := newWorld(t, 50, 50, 50)
		w.sender.limits.Standstill = standstill
		w.stopped[messages.Engine{Instance: "d"}] = true
		w.takes = func(_ *Machine, effect Effect) bool {
			send, ok := effect.(Send)
			return ok && c.lost(send.Message)
		}
		r := w.room("p", "d", slotBytes)
		w.tickUntilFailed(r)
		if !strings.Contains(fmt.Sprint(r.err), c.want) || w.now.Round(5*time.Second) != c.after {
			t.Errorf("%s: got %v after %v, want %q after %v", name, r.err, w.now, c.want, c.after)
		}
	}
}

func TestSilentTestWritesAreRepeatedLongerIfTheRingIsForbidden(t *testing.T) {
	const provider, silence = "verbs", 5 * time.Second
	for noRing, want := range map[bool]time.Duration{false: silence, true: barredPatience} {
		w := newWorld(t, 50, 50, 50)
		w.frozen = true
		w.describe = func(r *messages.Region) { r.NoRing = noRing }
		p := w.room("p", "d", 0).post
		p.Copies = []kv.Copy{packing.OneRow(layer(0), layer(0), writeBytes)}
		for _, cache := range []*messages.Region{p.Source.Regions[0], p.Target.Regions[0]} {
			cache.Device = true
			cache.Keys = []*messages.RegionKey{{Provider: provider, Region: 7}}
		}
		var probe uint64
		var failedAt time.Duration
		w.takes = func(_ *Machine, effect Effect) bool {
			switch e := effect.(type) {
			case Move:
				probe = e.Part
			case Tested:
				failedAt = w.now.Round(silence)
			}
			return false
		}
		for ; failedAt == 0 && w.now < interruptedFor; w.now += silence {
			for i, m := range []*Machine{w.receiver, w.sender} {
				w.step(m, Fenced{Node: nodes[i]})
				w.step(m, Connect{Node: nodes[i], Provider: provider})
			}
			w.step(w.sender, p)
			w.run()
			w.step(w.sender, Moved{Part: probe, Outcome: rdma.Unknown, Err: rdma.ErrSilent})
		}
		if failedAt != want {
			t.Errorf("ring forbidden: %v: the probe fails %v after its first silence (0s: never), want %v", noRing, failedAt, want)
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
