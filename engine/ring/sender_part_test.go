package ring

import (
	"testing"
	"time"

	"kvferry/messages"
)

func TestWritesLandBeforeTheirScatterUnlessTheDriverKeepsTheOutbox(t *testing.T) {
	noLinks := func(r *messages.Region) { r.Links = nil }
	for name, c := range map[string]struct {
		change       func(*messages.Region)
		kept, landed bool
	}{
		"ring":        {change: noLinks, landed: true},
		"outbox":      {change: barred, landed: true},
		"kept outbox": {change: barred, kept: true},
	} {
		w := newLinked(t, c.change)
		w.kept = c.kept
		w.stopped[engineNamed("d")] = true
		r := w.room("p", "d", slotBytes)
		w.pass(time.Second)
		if landed := r.landed == r.writes; landed != c.landed || r.arrived > 0 || r.err != nil {
			t.Errorf("%s: %d of %d writes have landed, %d bytes have arrived, and the error is %v", name, r.landed, r.writes, r.arrived, r.err)
		}
	}
}

func TestARefusedScatterReachesARoomWhoseWritesHaveLanded(t *testing.T) {
	w := newLinked(t, barred)
	w.refuses = func(o Order) bool { return o.Scatter }
	r := w.room("p", "d", slotBytes)
	w.pass(100 * time.Millisecond)
	if r.landed != r.writes || r.err == nil {
		t.Errorf("%d of %d writes have landed, and the error is %v", r.landed, r.writes, r.err)
	}
}

// The receiver may have voted, while the decider still waits for others.
func TestALostAnswerFailsNoRoomThatHasAllItsBytes(t *testing.T) {
	w := newLinked(t, barred)
	w.takes = func(m *Machine, effect Effect) bool {
		send, _ := effect.(Send)
		answer := send.Message.GetScattered()
		return answer != nil && answer.GetError() == "" || w.take(m, effect)
	}
	r := w.room("p", "d", slotBytes)
	w.pass(time.Second)
	w.step(w.receiver, Revoke{r.post.Grant})
	w.pass(2 * patience)
	if open := w.sender.Open() + w.receiver.Open(); r.arrived != slotBytes || r.err != nil || open > 0 {
		t.Errorf("%d bytes have arrived, %d things are open, and the error is %v", r.arrived, open, r.err)
	}
}
