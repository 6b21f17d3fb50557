package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kvferry/transport/rdma"
)

// writer cycles through the writes of a layout and keeps the provider's queue full.
type writer struct {
	*sender
	connection
	layout  *layout
	writes  []*rdma.Write
	waiting []bool // whether each write is in flight
	window  int
	next    int // index of the next write
	evs     [64]rdma.Event
}

func (s *sender) writer(r connection, l *layout) *writer {
	w := &writer{
		layout: l, sender: s, connection: r,
		waiting: make([]bool, l.writes), window: int(min(windowWrites, max(writesMin, windowBytes/l.writeBytes()))),
	}
	for i := range l.writes {
		w.writes = append(w.writes, &rdma.Write{
			ID: rdma.WriteID(i), Tag: 1, Grant: r.grant, Copies: []rdma.Copy{l.copyOf(i, r.region, r.target)},
		})
	}
	return w
}

// run takes one measurement and verifies the written bytes.
func (w *writer) run(ctx context.Context, d time.Duration, least int) (Rate, error) {
	if _, err := w.peer.ask(request{Do: doClear, Spec: w.layout.Spec}); err != nil {
		return Rate{}, err
	}
	first, n := w.next, 0
	r, err := w.timed(func() (_ uint64, err error) {
		n, err = w.write(ctx, time.Now(), d, least)
		return uint64(n) * w.layout.writeBytes(), err
	})
	if err != nil {
		return Rate{}, fmt.Errorf("%s: %w", w.provider.Name(), err)
	}
	w.landed += r.Bytes
	a, err := w.peer.ask(request{Do: doCheck, Spec: w.layout.Spec, First: first, Landed: n, Bytes: w.landed})
	if err == nil && a.Wrong > 0 {
		err = &WrongBytesError{Spec: w.layout.Spec, Wrong: a.Wrong, Checked: a.Checked}
	}
	if err != nil {
		return Rate{}, fmt.Errorf("%s: %w", w.provider.Name(), err)
	}
	return r, nil
}

// write keeps posting writes for at least d. `least` is the minimum number to post. It waits for all
// of them to land, and returns their number.
func (w *writer) write(ctx context.Context, start time.Time, d time.Duration, least int) (int, error) {
	posted, landed := 0, 0
	for {
		over := posted >= least && time.Since(start) >= d
		if over && landed == posted {
			return landed, nil
		}
		for !over && posted-landed < w.window && !w.waiting[w.next] {
			err := w.provider.Post(w.session, w.writes[w.next:w.next+1])
			if errors.Is(err, rdma.ErrFull) && posted > landed {
				break
			}
			if err != nil {
				return landed, err
			}
			w.waiting[w.next] = true
			w.next = (w.next + 1) % len(w.writes)
			posted++
			over = posted >= least && time.Since(start) >= d
		}
		n, err := w.complete(ctx)
		if err != nil {
			return landed, err
		}
		landed += n
	}
}

// complete waits for events, and counts the writes that have landed.
func (w *writer) complete(ctx context.Context) (landed int, err error) {
	n, err := w.provider.Poll(ctx, w.evs[:])
	for _, ev := range w.evs[:n] {
		switch ev := ev.(type) {
		case rdma.Completed:
			if ev.Outcome != rdma.Landed {
				return landed, fmt.Errorf("a write ended with outcome %s: %w", ev.Outcome, ev.Err)
			}
			w.waiting[ev.ID] = false
			landed++
		case rdma.Disconnected:
			return landed, fmt.Errorf("the session was lost: %w", ev.Err)
		}
	}
	return landed, err
}
