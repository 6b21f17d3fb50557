package load

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// room runs up to three attempts of a room, which may overlap.
func (c *chaos) room(room uint64) {
	time.Sleep(c.upTo(25 * time.Second))
	length := uint64(1 + c.intn(300))
	prefix := uint64(0)
	if c.chance(0.3) {
		prefix = uint64(c.intn(int(length) + 1))
	}
	var all sync.WaitGroup
	for attempt := range uint32(1 + c.intn(3)) {
		all.Go(func() { c.attempt(room, attempt, length, prefix, c.chance(0.3)) })
		time.Sleep(c.upTo(4 * time.Second))
	}
	all.Wait()
}

type rankResult struct {
	name     string
	opened   bool
	complete bool
	excused  bool // the rank had nothing to send, so it does not learn the outcome
	kind     messages.CauseKind
	text     string
}

func (c *chaos) attempt(room uint64, attempt uint32, length, prefix uint64, abort bool) {
	results := make([]rankResult, 4)
	var all sync.WaitGroup
	victim := -1
	if abort {
		victim = c.intn(4)
	}
	for i, e := range c.prefill {
		all.Go(func() { results[i] = c.runSender(e, i, room, attempt, length, victim == i) })
	}
	for i, e := range c.decode {
		all.Go(func() { results[2+i] = c.runReceiver(e, i, room, attempt, length, prefix, victim == 2+i) })
	}
	all.Wait()
	complete := false
	for _, l := range results {
		complete = complete || l.complete && !l.excused
	}
	for _, l := range results {
		switch {
		case l.complete:
			c.complete.Add(1)
		case l.kind == messages.CauseKind_CAUSE_UNKNOWN_OUTCOME:
			c.unknown.Add(1)
		default:
			if l.opened {
				c.failed.Add(1)
			} else {
				c.refused.Add(1)
			}
			// If decode has cached the whole prompt, the room can complete without this prefill rank.
			cached := prefix == length && strings.Contains(l.name, "prefill")
			if complete && !cached {
				c.w.T.Errorf("room %d.%d [%d,%d): two outcomes: %+v", room, attempt, prefix, length, results)
				return
			}
		}
		if room == 1000 && !l.complete {
			c.w.T.Errorf("the room after the heal: %+v", l)
		}
	}
}

const roomWait = 20 * time.Second

func (c *chaos) ended(l *rankResult, wait func() (node.Result, error)) {
	got, err := wait()
	if err != nil {
		c.w.T.Errorf("%s: no result: %v", l.name, err)
		return
	}
	l.complete, l.kind, l.text = got.Complete, got.Kind, got.Cause
	l.excused = got.Complete && strings.Contains(l.name, "prefill") && got.Copies == 0
}

func (c *chaos) runSender(e *harness.Engine, i int, room uint64, attempt uint32, length uint64, abort bool) rankResult {
	l := rankResult{name: fmt.Sprintf("room %d.%d prefill %d", room, attempt, i)}
	time.Sleep(c.upTo(300 * time.Millisecond))
	d := 5 * time.Minute
	if abort && c.chance(0.3) {
		d = c.upTo(2 * time.Second)
	}
	s, err := e.Prefill.Open(c.w.Ctx(d), node.SendRequest{Room: room, Attempt: attempt, Tokens: length, Wait: roomWait})
	if err != nil {
		l.text = err.Error()
		return l
	}
	l.opened = true
	if abort {
		time.AfterFunc(c.upTo(time.Second), func() { s.Abort("stress") })
	}
	for from := uint64(0); from < length; {
		to := min(from+uint64(1+c.intn(60)), length)
		e.Fill(room*16+uint64(attempt), s.Place(), from, to)
		if to == length {
			e.FillState(room*16+uint64(attempt), s.Place(), length)
		}
		if c.chance(0.3) { // layer by layer; the model has three
			s.ChunkLayers(to, 1)
			s.ChunkLayers(to, 2)
		}
		s.Chunk(to)
		from = to
		if c.chance(0.3) {
			time.Sleep(c.upTo(100 * time.Millisecond))
		}
	}
	c.ended(&l, func() (node.Result, error) { return s.Wait(c.w.Ctx(12 * time.Minute)) })
	s.Free()
	return l
}

func (c *chaos) runReceiver(e *harness.Engine, i int, room uint64, attempt uint32, length, prefix uint64, abort bool) rankResult {
	l := rankResult{name: fmt.Sprintf("room %d.%d decode %d", room, attempt, i)}
	time.Sleep(c.upTo(300 * time.Millisecond))
	d := 5 * time.Minute
	if abort && c.chance(0.3) {
		d = c.upTo(2 * time.Second)
	}
	r, err := e.Decode.Receive(c.w.Ctx(d), node.ReceiveRequest{Room: room, Attempt: attempt, Prefill: "p", Prefix: prefix, Length: length, Wait: roomWait})
	if err != nil {
		l.text = err.Error()
		return l
	}
	l.opened = true
	if abort {
		time.AfterFunc(c.upTo(time.Second), func() { r.Abort("stress") })
	}
	c.ended(&l, func() (node.Result, error) { return r.Wait(c.w.Ctx(12 * time.Minute)) })
	if l.complete {
		e.Check(room*16+uint64(attempt), r.Place(), prefix, length)
		time.Sleep(c.upTo(5 * time.Second))
		e.Check(room*16+uint64(attempt), r.Place(), prefix, length) // detects late writes
	}
	r.Free()
	return l
}
