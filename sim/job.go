package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
)

// job is the caller of a request at one rank.
type job struct {
	place
	prompt
	sim     *simulation
	request *request
	host    *host
	from    engine.Prefill
	delay   time.Duration // before it opens the room
	handle  engine.Handle
	watch   engine.Handle // of its watch, if it has had one
	engine  *attachment   // nil until the router calls the job
	at      kv.Placement
	cause   *messages.Cause // why the engine failed the job

	placed              bool // it has received its pages
	freed               bool // it has given them back
	called, aborted     bool
	granted, computed   bool // prefill only
	begun               bool // prefill only: it has ended a deferred Open
	answered            bool // the engine has reported the result
	ended, complete     bool
	calledAt, endedAt   time.Duration
	computedAt, freedAt time.Duration
	mustFail            bool // its call names invalid pages, or the callers disagree about the request
	namesAnothersPages  bool
	shiftedPages        bool // a mistaken chunk has named its pages as if they held later tokens
	admitted            bool // its engine has handled its call
	doom                doom
}

func (j *job) hasEnded() bool { return j.ended }
func (j *job) failed() bool   { return j.ended && !j.complete }
func (j *job) hasPages() bool { return j.placed && j.called }

// server returns the server at the job's place, whose host must be up.
func (j *job) server() *server { return j.host.process.engineAt(j.place).server }

func (j *job) trace(format string, args ...any) {
	if j.sim.options.Story != nil {
		j.sim.trace(j.place.String(), "", j.request.room.String(), format, args...)
	}
}

// connect binds the job to the engine that is attached at its place, and reports whether it can go on.
func (j *job) connect() bool {
	if !j.ended && j.engine == nil {
		j.engine = j.host.process.engineAt(j.place)
		if j.engine == nil {
			j.end(false)
			return false
		}
		j.engine.server.jobs = append(j.engine.server.jobs, j)
		j.engine.server.noteFull()
	}
	return !j.ended
}

// jitterMost is the longest time between the calls at the ranks of one side, without the lateCallers fault.
const jitterMost = 30 * time.Millisecond

// arrive opens the room after a short delay.
func (j *job) arrive() {
	delay := j.sim.between(0, jitterMost)
	if j.request.sudden {
		delay /= 100
	} else if j.sim.strikes(lateCallers, 4) {
		delay = j.sim.between(0, 3*time.Second)
	}
	j.sim.later(j.delay+delay, func() { j.whenThawed(j.open) })
}

func (j *job) open() {
	if j.ended {
		return
	}
	r := j.request
	j.called, j.calledAt = true, j.sim.now
	j.trace("the caller opens the room")
	onEnded := func(e *engine.Ended) { j.onResult(e.Outcome.GetCause(), "") }
	switch naming := j.sim.plan.naming; {
	case naming && j.prefill():
		c := engine.Open{Handle: j.handle, Room: r.room.Room, Length: j.length, Hash: j.hash, Limit: r.limit, Lease: r.lease, StarvedLease: r.lease}
		if j.sim.plan.sglang {
			c.GrantedLimit = r.limit + r.extra
		}
		c.Deferred = r.isLate()
		j.call(c)
		if c.Deferred {
			j.beginLater()
			return
		}
	case naming:
		j.call(j.receive())
	case j.prefill():
		j.call(&engine.OpenSend{Room: r.room, Handle: j.handle, Tokens: j.length, Wait: r.limit, Opened: j.onOpened, Ended: onEnded})
	default:
		j.call(&engine.OpenReceive{
			Room: r.room, Handle: j.handle, Prefill: j.from.Instance, PrefillDP: j.from.DP, Prefix: j.prefix, Length: j.length,
			Wait: r.limit, Opened: j.onOpened, Ended: onEnded,
		})
	}
	j.proceed()
}

// receive returns the call of a naming decode engine.
func (j *job) receive() engine.Receive {
	r := j.request
	c := engine.Receive{
		Handle: j.handle, Room: r.room.Room, Prefill: j.from, Length: j.length, Prefix: j.prefix,
		Slot: j.at.Slot, Hash: j.hash, Limit: r.limit, Concurrent: r.concurrent(), Opened: r.order == prefillFirst && !r.offered,
	}
	if (c.Concurrent || c.Opened) && !j.sim.plan.sglang {
		c.OpenedLimit = r.limit + r.extra
	}
	if c.Opened && r.slow {
		c.Limit = silentLimit
		c.OpenedLimit = writingLimit
	}
	j.sim.covered.add(kindOf(c))
	mistaken := j.sim.strikes(callerErrors, 6)
	for _, t := range j.at.Tables {
		t.Pages = slices.Clone(t.Pages)
		if stripe := j.poolOf(t).Stripe(); !mistaken && t.First >= stripe && j.sim.chance(4) == 0 { // name a page of the prefix too
			t.First -= stripe
			t.Pages = slices.Insert(t.Pages, 0, 0)
		}
		c.Pages = append(c.Pages, t)
	}
	if mistaken {
		j.mistakenReceive(&c)
	} else if !j.sim.healed && len(c.Pages) > 0 && j.sim.chance(2) == 0 { // imitate an allocator that reuses a page still held by an earlier attachment
		j.takePage(&c.Pages[0], func(other *job) bool { return other.engine != j.engine })
	}
	return c
}

// onOpened handles a pooled engine's answer to open.
func (j *job) onOpened(opened *engine.Opened, err error) {
	if refused, ok := err.(*engine.RefusedError); ok {
		j.onResult(&messages.Cause{Kind: refused.Kind, Text: refused.Text}, "")
		return
	}
	if j.engine.ended[j.request.room] {
		j.sim.fail("let-in", "%s opens room %s, which has ended there", j.place, j.request.room)
	}
	if j.sim.bug("free-ignored") {
		j.call(&engine.FreePages{Room: j.request.room, Handle: j.handle})
	}
	j.onPages(opened.At)
}

func (j *job) onPages(at kv.Placement) {
	j.at, j.placed = at, true
	j.trace("the caller has pages")
	j.eachRow(0, tokensMost, func(_ kv.Row, b []byte) { j.engine.server.poison(b) })
	if !j.called {
		j.arrive()
	}
	j.proceed()
}

// proceed starts prefill's computation once the room is open and has pages.
func (j *job) proceed() {
	if j.hasPages() && j.prefill() {
		from := j.prefix // a naming engine may skip the pages that decode has
		for _, pool := range j.engine.server.pools {
			if keepsAll(pool) {
				from -= from % pool.Stripe()
			}
		}
		if !j.sim.plan.naming || from == j.length || j.sim.chance(2) == 0 {
			from = 0
		}
		j.eachRow(0, from, func(row kv.Row, b []byte) {
			if row.Component.Window > 0 { // the last chunk names the whole window, and decode's first page may begin before its prefix ends
				compute(b, j.id, row)
			}
		})
		j.computeFrom(from)
	}
	j.request.advance()
}

// computeFrom computes and sends the remaining tokens in chunks of random size.
func (j *job) computeFrom(from uint64) {
	sim := j.sim
	to, delay := min(j.length, from+1+uint64(sim.chance(int(j.length)))), sim.between(0, 40*time.Millisecond)
	if sim.chance(8) == 0 {
		sim.after(delay/2, func() { j.sendChunk(from, to, 1) })
	}
	if to == j.length {
		delay += j.request.lastChunkDelay
	}
	send := func() {
		j.sendChunk(from, to, 0)
		if j.ended || j.aborted {
			return
		}
		if to == j.length {
			j.computed, j.computedAt = true, sim.now
		} else {
			j.computeFrom(to)
		}
		j.request.advance()
	}
	sim.after(delay, func() { j.whenThawed(send) })
}

// sendChunk computes and sends the tokens [from, to). The layers argument limits the chunk to that many
// layers, counted from the first. 0 means all layers.
func (j *job) sendChunk(from, to uint64, layers int) {
	if j.ended || j.aborted {
		return
	}
	j.request.chunkAt = cmp.Or(j.request.chunkAt, j.sim.now)
	fill := func() {
		j.eachRow(from, to, func(row kv.Row, b []byte) {
			if layers == 0 || row.Layer < layers {
				compute(b, j.id, row)
			}
		})
	}
	if j.sim.bug("before-computed") {
		j.sim.after(5*time.Millisecond, fill)
	} else {
		fill()
	}
	if !j.sim.plan.naming {
		j.call(&engine.SendChunk{Room: j.request.room, Handle: j.handle, To: to, Whole: layers == 0, Layers: layers})
		return
	}
	c := engine.Chunk{Handle: j.handle, Tokens: to, Pages: j.pages(from, to), Layers: layers, Last: to == j.length}
	if c.Last {
		c.Slot, c.Value = j.at.Slot, j.value(j.rank.PP)
	}
	if layers == 0 && j.sim.strikes(callerErrors, 8) {
		j.mistakenChunk(&c, from)
	}
	j.call(c)
}

// pages returns the pages that a chunk names. Only the last chunk names those of the sliding window and of state.
func (j *job) pages(from, to uint64) (out []kv.PoolTable) {
	for _, t := range j.at.Tables {
		pool := j.poolOf(t)
		if stripe := pool.Stripe(); keepsAll(pool) {
			lo, hi := from/stripe, (to+stripe-1)/stripe
			if from%stripe > 0 && j.sim.chance(2) == 0 {
				lo++ // the previous chunk has named this page
			}
			t.First, t.Pages = lo*stripe, t.Pages[min(lo, hi):hi]
		}
		if len(t.Pages) > 0 && (keepsAll(pool) || to == j.length) {
			out = append(out, t)
		}
	}
	return out
}

func (j *job) poolOf(t kv.PoolTable) kv.Pool { return j.engine.server.pools[j.engine.server.pool(t)] }

// keepsAll reports whether a pool has pages for all tokens of a request.
func keepsAll(pool kv.Pool) bool { return pool.Window == 0 && pool.PageTokens > 0 }

// value returns the small data that a pipeline stage sends with its last chunk.
func (j *job) value(stage int) string {
	return fmt.Sprintf("%04d%02d%02d", j.id.Room, j.id.Attempt, stage)
}

// abort gives up the request at this rank.
func (j *job) abort() {
	if j.aborted || !j.connect() {
		return
	}
	const reason = "the caller gives up"
	j.aborted = true
	j.sim.noteFact(j.request.room)
	j.trace(reason)
	if j.watch != 0 {
		j.call(engine.Abort{Handle: j.watch, Reason: reason})
	}
	if j.sim.plan.naming {
		j.call(engine.Abort{Handle: j.handle, Reason: reason, Room: j.request.room.Room, Prefill: j.from})
	} else {
		j.call(&engine.AbortRoom{Room: j.request.room, Handle: j.handle, Reason: reason})
	}
	if !j.called {
		j.end(false)
	}
}

func (j *job) onGranted() {
	if j.granted || j.answered || !j.prefill() {
		j.sim.fail("told-twice", "%s gets an unexpected Granted for room %s", j.place, j.request.room)
	}
	j.granted = true
	if j.request.abortOnGrant {
		j.abort()
	}
	j.request.advance()
}

// onResult handles the result of the room. A nil cause means that it is complete.
func (j *job) onResult(cause *messages.Cause, value string) {
	sim, r := j.sim, j.request
	j.trace("the caller's result is %s", outcomeText(cause))
	j.checkResult(cause, value)
	j.answered, j.cause = true, cause
	j.end(cause == nil)
	switch {
	case sim.plan.naming && cause != nil: // the pages stay blocked until Quiet
	case j.prefill() && r.prefill.keep, !j.prefill() && r.decode.keep:
	case sim.strikes(holdPages, 1):
		sim.after(sim.between(0, 2*time.Second), j.release)
	case sim.chance(2) == 0:
		sim.after(sim.between(0, 20*time.Millisecond), j.release)
	default:
		j.release()
	}
}

func (j *job) onQuiet() {
	if !j.answered && !j.engine.detached {
		j.sim.fail("told-twice", "%s gets Quiet for room %s before the result", j.place, j.request.room)
	}
	j.release()
}

// release frees the job's pages, once.
func (j *job) release() {
	if j.freed || j.engine == nil {
		return
	}
	j.freed, j.freedAt = true, j.sim.now
	remove(&j.engine.server.jobs, j)
	if j.complete && !j.prefill() {
		j.checkBytes("when its pages are freed")
	}
	if !j.sim.plan.naming {
		j.call(&engine.FreePages{Room: j.request.room, Handle: j.handle})
		return
	}
	if j.placed {
		j.engine.server.deallocate(j.at)
	}
	j.sim.after(0, j.sim.schedule)
}

// end reports the job's result to the router, once.
func (j *job) end(complete bool) {
	if j.ended {
		return
	}
	j.ended, j.complete, j.endedAt = true, complete, j.sim.now
	if !j.called {
		j.release()
	}
	j.request.advance()
}
