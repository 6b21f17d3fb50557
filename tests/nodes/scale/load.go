package scale

import (
	"fmt"
	"math/rand/v2"
	"time"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing"
)

// measureLoad measures the steady state at the given rate of rooms per second. It first runs the load for
// Limits.IdleAfter. After that time, the number of links that are up is stable.
func (s *simulation) measureLoad(rate int) Load {
	if rate > 0 {
		s.offer(rate, pairing.Limits{}.Resolve().IdleAfter)
	}
	s.takeTraffic(1)
	s.offer(rate, window)
	load := Load{Rooms: rate}
	load.Gossip, load.Actors = s.takeTraffic(window.Seconds())
	for _, h := range s.hosts {
		for _, l := range h.process.links {
			if l.connected {
				load.Links++
			}
		}
	}
	load.Links /= float64(len(s.hosts))
	s.await("all rooms are complete", func() bool { return s.callers == 0 })
	return load
}

// offer opens rooms at a constant rate for the time d.
func (s *simulation) offer(rate int, d time.Duration) {
	for i := range rate * int(d/time.Second) {
		s.after(time.Duration(i)*time.Second/time.Duration(rate), s.openRoom)
	}
	s.run(d)
}

// openRoom opens a room between a random prefill replica and a random decode replica. This imitates a router
// without affinity. That is the worst case, because it keeps the most links up.
func (s *simulation) openRoom() {
	replica := func(side int) []*host {
		return s.instance(2*rand.N(s.shape.Instances/2) + side)[rand.N(s.shape.DP)*s.shape.TP:][:s.shape.TP]
	}
	id, prefill, decode := messages.RoomID{Room: s.unique()}, replica(0), replica(1)
	opened := func(_ *engine.Opened, err error) { s.fail(err) }
	for _, h := range prefill {
		h.process.toEngine(&engine.OpenSend{Room: id, Tokens: roomTokens, Ended: h.process.expect(id), Opened: func(o *engine.Opened, err error) {
			opened(o, err)
			h.process.toEngine(&engine.SendChunk{Room: id, To: roomTokens, Whole: true})
		}})
	}
	for _, h := range decode {
		h.process.toEngine(&engine.OpenReceive{
			Room: id, Prefill: prefill[0].instance, PrefillDP: prefill[0].kv.Rank.DP, Length: roomTokens, Opened: opened, Ended: h.process.expect(id),
		})
	}
}

// expect records that one more caller waits for a room's result. It returns the callback that receives
// the result.
func (p *process) expect(id messages.RoomID) func(*engine.Ended) {
	p.sim.callers++
	return func(e *engine.Ended) {
		p.sim.callers--
		if !e.Outcome.GetComplete() {
			p.sim.fail(fmt.Errorf("room %s at %s: %s", id, p.id, e.Outcome.GetCause().GetText()))
		}
		p.toEngine(&engine.FreePages{Room: id})
	}
}
