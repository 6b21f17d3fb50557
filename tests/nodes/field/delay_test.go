package field

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"kvferry/transport/rdma"
)

// pumped is a provider whose events pass through a filter.
type pumped struct {
	rdma.Provider
	events *rdma.Events
}

// pump calls take for each event of p until p is closed. Poll returns only what take pushes to events.
func pump(p rdma.Provider, take func(rdma.Event)) pumped {
	out := pumped{p, rdma.NewEvents()}
	go func() {
		evs := make([]rdma.Event, 16)
		for {
			n, err := p.Poll(context.Background(), evs)
			for _, ev := range evs[:n] {
				take(ev)
			}
			if err != nil {
				out.events.Close()
				return
			}
		}
	}()
	return out
}

func (p pumped) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	return p.events.Poll(ctx, evs)
}

// overtaking is a provider whose writes take four paths with different delays. It reports each write as
// landed at once, so completions overtake the data.
type overtaking struct {
	pumped
	late atomic.Int64 // writes that landed after their completion
	turn atomic.Int64
}

func overtake(p rdma.Provider) *overtaking {
	o := &overtaking{}
	ready := make(chan bool)
	o.pumped = pump(p, func(ev rdma.Event) {
		<-ready
		if _, completed := ev.(rdma.Completed); !completed {
			o.events.Push(ev)
		}
	})
	close(ready)
	return o
}

func (o *overtaking) Post(s rdma.SessionID, ws []*rdma.Write) error {
	for _, w := range ws {
		latency := []time.Duration{500 * time.Millisecond, 0, 170 * time.Millisecond, 40 * time.Millisecond}[o.turn.Add(1)%4]
		time.AfterFunc(latency, func() {
			if o.Provider.Post(s, []*rdma.Write{w}) == nil && latency > 0 {
				o.late.Add(1)
			}
		})
		o.events.Push(landed(s, w.ID, w.Tag, w.Bytes()))
	}
	return nil
}

func landed(s rdma.SessionID, id rdma.WriteID, tag rdma.Tag, bytes uint64) rdma.Completed {
	return rdma.Completed{Session: s, ID: id, Tag: tag, Outcome: rdma.Landed, Bytes: bytes, Arrivals: []rdma.Arrival{{Count: 1}}}
}

// longWire is a provider that makes writes take a long time. Package mem completes writes with Fate.Late
// as Unknown at once. longWire holds those completions back, and reports the writes as landed after
// latency. If the session ends or is quiesced first, their outcome is unknown, and they still land
// unless the receiver fences them.
type longWire struct {
	pumped
	latency time.Duration

	mu     sync.Mutex
	flying map[rdma.WriteID]rdma.Completed // IDs are per room; tests use only one room here
}

func lengthen(p rdma.Provider, latency time.Duration) *longWire {
	l := &longWire{latency: latency, flying: map[rdma.WriteID]rdma.Completed{}}
	ready := make(chan bool)
	l.pumped = pump(p, func(ev rdma.Event) {
		<-ready
		switch ev := ev.(type) {
		case rdma.Completed:
			if ev.Outcome == rdma.Unknown {
				l.fly(ev)
				return
			}
		case rdma.Disconnected, rdma.Fenced, rdma.Quiesced:
			l.lose()
		}
		l.events.Push(ev)
	})
	close(ready)
	return l
}

func (l *longWire) fly(c rdma.Completed) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flying[c.ID] = c
	time.AfterFunc(l.latency, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if _, ok := l.flying[c.ID]; ok {
			delete(l.flying, c.ID)
			l.events.Push(landed(c.Session, c.ID, c.Tag, c.Bytes))
		}
	})
}

// lose reports an unknown outcome for every write in flight.
func (l *longWire) lose() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, c := range l.flying {
		delete(l.flying, id)
		l.events.Push(c)
	}
}
