package demo

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/pattern"
	"kvferry/cmd/lab/workload"
	"kvferry/internal/report"
	"kvferry/kv"
)

// target is a possible destination of a room: one DP rank of one decode instance.
type target struct {
	instance, dp int
	tokens       uint64 // in flight
	rooms        int
}

// room is a request in flight.
type room struct {
	workload.Request
	id        uint64
	target    *target
	prefillDP int
	waiting   []*member     // nodes that have not reported an outcome yet
	giveUp    time.Time     // deadline after a node has died; zero otherwise
	sent      time.Duration // earliest Event.FirstSend; 0 if there is none yet
	got       time.Duration // latest Event.Done
	bytes     uint64
	copies    uint64
	wrong     pattern.Damage
	reason    string // the first reported failure
	death     string // set if one of the room's nodes has died
}

// runRooms runs all requests. It returns an error only if ctx ends first.
func (p *runner) runRooms(ctx context.Context) error {
	p.started, p.last = p.now(), p.now()
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	defer fmt.Fprint(p.Progress, clearLine)
	for {
		wait := p.dispatch()
		if len(p.open) == 0 && p.next == len(p.rooms) {
			return nil
		}
		var arrival <-chan time.Time
		if wait > 0 {
			arrival = time.After(wait)
		}
		select {
		case e := <-p.events:
			p.onEvent(e)
		case <-arrival:
		case <-tick.C:
			p.expire()
			p.showProgress()
		case <-ctx.Done():
			p.abandon(context.Cause(ctx))
			return context.Cause(ctx)
		}
	}
}

// dispatch starts the requests that have arrived, while there is space. It returns the time until the
// next arrival. It returns 0 if no request is left, or if a room has to end first.
func (p *runner) dispatch() time.Duration {
	for p.next < len(p.rooms) {
		r := p.rooms[p.next]
		if wait := r.Arrival - p.now().Sub(p.started); wait > 0 {
			return wait
		}
		if why := p.blocked(); why != "" {
			p.next++
			p.result.fail(uint64(p.next), why)
			continue
		}
		to, prefillDP, ok := p.choose(r)
		if !ok {
			return 0
		}
		p.next++
		p.begin(&room{Request: r, id: uint64(p.next), target: to, prefillDP: prefillDP})
	}
	return 0
}

// blocked returns why no further room can start, or "" if one can.
func (p *runner) blocked() string {
	dead := slices.IndexFunc(p.nodes, func(n *member) bool { return n.ended }) // prefill nodes come first
	switch {
	case dead >= 0 && p.nodes[dead].Engine.Role == agent.Prefill:
		return "not started: the prefill instance is incomplete: " + p.nodes[dead].Death().Error()
	case !slices.ContainsFunc(p.targets, p.intact):
		return "not started: no decode instance is left: " + p.nodes[dead].Death().Error()
	}
	return ""
}

// intact reports whether all nodes of the target's instance are running.
func (p *runner) intact(t target) bool {
	return !slices.ContainsFunc(p.nodes, func(n *member) bool {
		return n.ended && n.Engine.Role == agent.Decode && n.instance == t.instance
	})
}

// choose returns the least loaded target and prefill DP rank, and reports whether both have
// space for the request. At least one target must be intact.
func (p *runner) choose(r workload.Request) (to *target, prefillDP int, ok bool) {
	for i, t := range p.targets {
		if p.intact(t) && (to == nil || t.tokens < to.tokens) {
			to = &p.targets[i]
		}
	}
	prefillDP = slices.Index(p.used, slices.Min(p.used))
	return to, prefillDP, to.rooms < instanceRooms &&
		fits(to.tokens, r.Tokens, p.decodePages, p.decode) && fits(p.used[prefillDP], r.Tokens, p.prefillPages, p.prefill)
}

// fits reports whether a pool that holds `used` tokens has space for `more`. It keeps
// instanceRooms+1 pages spare, because each room's last page may be partly empty. Any request fits an
// empty pool.
func fits(used, more uint64, pages uint32, d *kv.Deployment) bool {
	return used == 0 || used+more+(instanceRooms+1)*uint64(d.PageTokens) <= uint64(pages)*uint64(d.PageTokens)
}

// begin opens a room at all its engines.
func (p *runner) begin(r *room) {
	r.target.tokens += r.Tokens
	r.target.rooms++
	p.used[r.prefillDP] += r.Tokens
	p.open[r.id] = r
	writer, flip := p.flip(r)
	for _, n := range p.nodes {
		sends := n.Engine.Role == agent.Prefill && n.Engine.Rank.DP == r.prefillDP
		receives := n.Engine.Role == agent.Decode && n.instance == r.target.instance && n.Engine.Rank.DP == r.target.dp
		c := agent.Command{
			Op: agent.Open, Room: r.id, Prefill: "prefill", PrefillDP: r.prefillDP, Prefix: r.Prefix, Tokens: r.Tokens, Chunk: p.chunk, Wait: roomWait,
		}
		if sends && n.Engine.Rank == writer {
			c.Flip = flip
		}
		if sends || receives {
			r.waiting = append(r.waiting, n)
			n.Send(c)
		}
	}
}

// onRoom records how a room ended at one node.
func (p *runner) onRoom(r *room, n *member, e *agent.Event) {
	if n.Engine.Role == agent.Decode {
		r.bytes += e.Bytes
		r.got = max(r.got, e.Done)
		r.wrong.Add(e.Wrong.Bytes, func() string { return n.Name + ": " + e.Wrong.First })
	} else {
		r.copies += e.Copies
		if e.FirstSend > 0 && (r.sent == 0 || e.FirstSend < r.sent) {
			r.sent = e.FirstSend
		}
	}
	n.bytes += e.Bytes
	if e.OK {
		n.rooms++
	} else if r.reason == "" {
		r.reason = n.Name + ": " + e.Reason
	}
	p.answered(r, n)
}

// onExit records that a node has exited. Each room that was waiting for it stays open for up to
// deathWait, so that the room's other nodes can detect the failure themselves.
func (p *runner) onExit(n *member) {
	n.ended = true
	for _, r := range p.open {
		if slices.Contains(r.waiting, n) {
			r.death, r.giveUp = n.Death().Error(), p.now().Add(p.deathWait)
			p.answered(r, n)
		}
	}
}

// flip picks a transferred byte to corrupt, and the rank that sends it. It returns a nil byte for
// every room except flipRoom.
func (p *runner) flip(r *room) (kv.Rank, *pattern.Byte) {
	if r.id != p.flipRoom {
		return kv.Rank{}, nil
	}
	route := kv.Route{PrefillDP: r.prefillDP, DecodeDP: r.target.dp, Room: r.id}
	for _, to := range p.fit.Receivers(route) {
		for _, from := range p.fit.Writers(route, to, r.Prefix, r.Tokens) {
			pair, err := p.fit.Pair(route, from, to, r.Prefix, r.Tokens)
			if err != nil || len(pair.Boxes) == 0 {
				continue
			}
			b := pair.Boxes[p.rng.IntN(len(pair.Boxes))]
			return from, &pattern.Byte{Place: pattern.Place{
				Component: b.Component, Layer: b.Layers[p.rng.IntN(len(b.Layers))],
				Head: b.Heads.Low + p.rng.IntN(b.Heads.High-b.Heads.Low),
				Row:  b.Start + b.Step*(p.rng.Uint64N(b.Rows)/b.Width),
			}, Offset: p.rng.Uint64N(b.RowBytes)}
		}
	}
	return kv.Rank{}, nil
}

// answered removes n from the nodes that the room waits for, and closes the room if none is left.
func (p *runner) answered(r *room, n *member) {
	r.waiting = slices.DeleteFunc(r.waiting, func(w *member) bool { return w == n })
	if len(r.waiting) == 0 {
		p.close(r)
	}
}

// expire gives up the rooms whose surviving nodes have not answered within deathWait.
func (p *runner) expire() {
	for _, r := range p.open {
		if !r.giveUp.IsZero() && p.now().After(r.giveUp) {
			p.giveUp(r, r.death)
		}
	}
}

// abandon fails all open rooms and all requests that have not started.
func (p *runner) abandon(why error) {
	for _, r := range p.open {
		p.giveUp(r, why.Error())
	}
	for ; p.next < len(p.rooms); p.next++ {
		p.result.fail(uint64(p.next+1), "not started: "+why.Error())
	}
}

func (p *runner) giveUp(r *room, why string) {
	for _, n := range r.waiting {
		n.Send(agent.Command{Op: agent.Abort, Room: r.id, Reason: why})
		if r.reason == "" {
			r.reason = n.Name + " did not answer: " + why
		}
	}
	p.close(r)
}

// close releases the room's space and records its outcome.
func (p *runner) close(r *room) {
	q := r.target
	q.tokens -= r.Tokens
	q.rooms--
	p.used[r.prefillDP] -= r.Tokens
	delete(p.open, r.id)
	p.last = p.now()
	p.result.add(r)
}

func (p *runner) showProgress() {
	rate := report.Ratio(float64(p.result.Bytes)/1e9, p.now().Sub(p.started).Seconds())
	fmt.Fprintf(p.Progress, clearLine+"%d of %d rooms, %s, %.2f GB/s", p.next-len(p.open), len(p.rooms), report.Bytes(p.result.Bytes), rate)
}

// clearLine erases the current line of a terminal.
const clearLine = "\r\x1b[K"
