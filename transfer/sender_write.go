package transfer

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// writeState is the state of one write.
type writeState uint8

const (
	writeTodo    writeState = iota // no byte is in flight
	writeFlying                    // posted and not completed
	writeLanded                    // every byte is at the receiver
	writeUnknown                   // bytes may land until the generation is fenced
)

// write is one planned write. It is reposted until it lands.
type write struct {
	target     *target
	copies     []kv.Copy
	bytes      uint64
	state      writeState
	posts      int             // number of posts that count against Limits.Posts
	repeats    int             // how often it has been queued again after the end of a generation
	generation rdma.Generation // the generation of the last post
	arrivals   []rdma.Arrival  // arrivals that the landed write caused at the receiver
}

// plan turns chunks into writes, in order, for every receiver that has granted.
func (s *Sender) plan() {
	tokens := uint64(0)
	for _, t := range s.targets {
		for t.state == granted && t.next < len(s.chunks) {
			c := &s.chunks[t.next]
			chunk := kv.Chunk{
				From: c.From, To: c.To, Layers: s.layersOf(t.next), Source: c.Source, Last: c.Last, More: c.Layers > 0, WindowsLast: c.WindowsLast,
			}
			copies, err := t.pair.Copies(chunk, &t.at)
			if err != nil {
				s.fail(s.causeOf(messages.CauseKind_CAUSE_BAD_CHUNK, "chunk [%d,%d): %v", c.From, c.To, err))
				return
			}
			if s.state == SenderWaiting {
				s.move(SenderWriting)
			}
			if !s.absoluteBy.isSet() {
				s.absoluteBy.set(s.now.Add(s.limits.writing(t.length)))
			}
			tokens += c.To - c.From
			if tokens >= longPlan {
				s.plannedAt.set(s.now)
			}
			s.sum(t, chunk)
			t.next++
			if s.merges(t) {
				copies = paths.MergeCopies(copies)
			}
			for _, piece := range split(copies, s.limits.WriteBytes) {
				w := &write{target: t, copies: piece, bytes: copyBytes(piece)}
				t.writes = append(t.writes, w)
				t.todo = append(t.todo, w)
			}
		}
	}
}

// merges reports whether the length of a write's pieces decides its path. The copies must be merged before they
// are split, which would part a layer's keys from its values.
func (s *Sender) merges(t *target) bool {
	own, _ := s.pairing.Member(true, s.self.Rank)
	other, _ := s.pairing.Member(false, t.receiver.Rank)
	return paths.Chooses(paths.Read(own.Regions), paths.Read(other.Regions))
}

// layersOf returns the layers that chunk n adds. The zero range means all layers.
func (s *Sender) layersOf(n int) kv.LayerRange {
	var r kv.LayerRange
	if n > 0 {
		r.Low = s.chunks[n-1].Layers // 0 if the previous chunk finished all its layers
	}
	r.High = s.chunks[n].Layers
	if r.Low > 0 && r.High == 0 {
		r.High = math.MaxInt
	}
	return r
}

// post posts writes round-robin over the targets until the window is full.
func (s *Sender) post() {
	if !s.open() {
		return
	}
	for _, t := range s.targets {
		if t.retryAt.passed(s.now) {
			t.retryAt.clear()
		}
	}
	for idle := 0; idle < len(s.targets) && len(s.flying) < s.limits.Window; s.turn++ {
		t := s.targets[s.turn%len(s.targets)]
		if len(t.todo) == 0 || t.retryAt.isSet() || t.flying > 0 && len(s.flying)+s.reserved() >= s.limits.Window {
			idle++
			continue
		}
		idle = 0
		w := t.todo[0]
		t.todo = t.todo[1:]
		s.lastWrite++
		s.flying[s.lastWrite] = w
		t.flying++
		s.posted = true
		w.state = writeFlying
		w.posts++
		s.emit(Post{To: t.receiver, Write: s.lastWrite, Grant: t.grant, Copies: w.copies, Bytes: w.bytes, Left: t.left})
	}
}

// reserved returns the places in the window that are kept, after a silence, for targets which wait to post. Only a write shows that a link is
// sick. Several sick links would otherwise take turns at the window, and reach Limits.Standstill before any has changed its provider.
func (s *Sender) reserved() (places int) {
	if !s.silenced {
		return 0
	}
	for _, t := range s.targets {
		if t.flying == 0 && t.pending() {
			places++
		}
	}
	return places
}

// takeFlying removes a write from flying and returns it. It returns nil if Quiesced has
// already removed the write.
func (s *Sender) takeFlying(id rdma.WriteID) *write {
	w := s.flying[id]
	if w == nil {
		if s.unpinned && id <= s.lastWrite {
			return nil
		}
		panic(fmt.Sprintf("transfer: sender %s: completion of write %d, which is not in flight", s.id, id))
	}
	delete(s.flying, id)
	w.target.flying--
	return w
}

func (s *Sender) onNotTaken(ev NotTaken) {
	w := s.takeFlying(ev.Write)
	if w == nil {
		return
	}
	s.again(w)
	var outside *rdma.RangeError
	if errors.As(ev.Err, &outside) {
		s.fail(s.causeOf(messages.CauseKind_CAUSE_TRANSPORT, "write to %s: %v", w.target.receiver, ev.Err))
	}
}

// again requeues a write that sent no bytes. The transport has no connection, so posting
// pauses until a backoff has passed or a new generation is up.
func (s *Sender) again(w *write) {
	w.posts--
	t := w.target
	w.state = writeTodo
	if !s.open() {
		return
	}
	s.queue(w)
	if t.retryAt.isSet() {
		return // an earlier write has already started the pause
	}
	pause := s.limits.ResendFirst << min(t.pause, 16)
	t.retryAt.set(s.now.Add(min(pause, s.limits.ResendMost)))
	t.pause++
}

func (s *Sender) queue(w *write) {
	w.state = writeTodo
	w.target.todo = append(w.target.todo, w)
}

func (s *Sender) onWritten(ev Written) {
	w := s.takeFlying(ev.Write)
	if w == nil {
		return
	}
	t := w.target
	w.generation = ev.Generation
	s.silenced = s.silenced || errors.Is(ev.Err, rdma.ErrSilent)
	switch ev.Outcome {
	case rdma.Landed:
		w.state, w.arrivals = writeLanded, ev.Arrivals
		t.landed++
		t.left -= w.bytes
		t.remindAt.clear()
		t.pause = 0
		t.way.add(ev.Path, ev.Provider)
		if w.bytes > 0 {
			s.moved(t)
		}
	case rdma.NotPosted:
		s.again(w)
	case rdma.Refused:
		// Do not retry: a receiver accepts every valid write while its room is open.
		w.state = writeTodo
		s.fail(s.refused(t, ev.Err))
	case rdma.Unknown:
		t.unknown = addGeneration(t.unknown, ev.Generation)
		for _, a := range ev.Arrivals {
			t.partial = addCount(t.partial, stripe{ev.Generation, a.Stripe}, a.Count)
		}
		w.state = writeUnknown
		s.repost(w)
	default:
		panic(fmt.Sprintf("transfer: sender %s: write %d ended with outcome %d", s.id, ev.Write, ev.Outcome))
	}
}

func (s *Sender) onUnscattered(ev Unscattered) {
	for _, t := range s.targets {
		if t.state == granted && t.grant == ev.Grant {
			s.fail(s.refused(t, ev.Err))
		}
	}
}

// refused returns the cause for bytes that a receiver has not taken.
func (s *Sender) refused(t *target, err error) *messages.Cause {
	if errors.As(err, new(paths.Stall)) {
		return s.causeOf(messages.CauseKind_CAUSE_NO_PROGRESS, "write to %s: %v", t.receiver, err)
	}
	return s.causeOf(messages.CauseKind_CAUSE_TRANSPORT, "receiver %s refused a write: %v", t.receiver, err)
}

// repost requeues a possibly lost write once its generation is fenced. It then fails the room if
// the write has used up Limits.Posts or its repeats. Only the next generation tells whether the last post counts.
func (s *Sender) repost(w *write) {
	if !s.open() || s.fencedBelow[w.target.receiver] <= w.generation.Number {
		return
	}
	if w.posts >= s.limits.Posts {
		s.fail(s.causeOf(messages.CauseKind_CAUSE_TRANSPORT, "a write to %s was posted %d times and did not land", w.target.receiver, w.posts))
		return
	}
	if w.repeats >= s.limits.repeatsMost() {
		s.fail(s.causeOf(messages.CauseKind_CAUSE_NO_PROGRESS, "a write did not arrive on %d connections: %s", w.repeats+1, checkNetwork))
		return
	}
	w.repeats++
	s.queue(w)
}

func (s *Sender) onNewGeneration(ev NewGeneration) {
	for _, t := range s.targets {
		if !slices.Contains(ev.Engines, t.receiver) {
			continue
		}
		t.retryAt.clear()
		t.silentBy.clear()
		t.pause = 0
		for _, w := range t.writes {
			ended := w.state == writeUnknown || w.state == writeLanded // Missing may yet ask for a landed one
			if !ended || w.generation.Number >= ev.Number {
				continue
			}
			if ev.Blameless {
				w.posts = max(0, w.posts-1)
			}
			if w.state == writeUnknown {
				s.repost(w)
			}
		}
	}
}

// sendDone sends Done to each receiver whose writes have all landed. The last Done is the
// sender's vote.
func (s *Sender) sendDone() {
	all := true
	for _, t := range s.targets {
		if t.state == granted && !t.done && s.whole(t) {
			counts, bytes := t.arrivals()
			if len(counts) > s.limits.Entries {
				s.fail(s.causeOf(messages.CauseKind_CAUSE_NO_CAPACITY, "arrivals are on %d stripes, the limit is %d", len(counts), s.limits.Entries))
				return
			}
			t.done = true
			t.scatters = slices.ContainsFunc(counts, func(c count) bool { return paths.Scatters(c.stripe.number) })
			done := &messages.Done{Grant: t.grant[:], Arrivals: wireArrivals(counts), Bytes: bytes, Sums: wireSums(t.sums), Path: t.way.path, Provider: t.way.provider}
			if t.pair.Meta {
				done.Value = []byte(s.chunks[len(s.chunks)-1].Value)
			}
			s.repeat(t.receiver, topicDone, t.grant, done)
		}
		all = all && (t.state == excused || t.done)
	}
	if all {
		s.voteBy.set(s.absoluteBy.at.Add(s.limits.Vote))
		for _, d := range []*deadline{&s.absoluteBy, &s.answerBy, &s.chunkBy} {
			d.clear()
		}
		s.unwatch()
		s.move(SenderVoted)
	}
}

// whole reports whether all data for a target has landed, and is summed.
func (s *Sender) whole(t *target) bool {
	return s.lastChunk() && t.next == len(s.chunks) && t.landed == len(t.writes) && t.summing == 0
}

// lastChunk reports whether all layers of the last chunk have been received.
func (s *Sender) lastChunk() bool {
	n := len(s.chunks)
	return n > 0 && s.chunks[n-1].Last && s.chunks[n-1].Layers == 0
}

// arrivals returns the arrival counts that the receiver must reach, and the total bytes
// written. The counts include arrivals from partly landed writes on the same stripes. The
// receiver counts those arrivals too. If they were left out here, the receiver could reach
// the expected count while an arrival of a landed write is still missing.
func (t *target) arrivals() (counts []count, bytes uint64) {
	for _, w := range t.writes {
		bytes += w.bytes
		for _, a := range w.arrivals {
			counts = addCount(counts, stripe{w.generation, a.Stripe}, a.Count)
		}
	}
	for i := range counts {
		counts[i].arrivals = addCapped(counts[i].arrivals, countOf(t.partial, counts[i].stripe))
	}
	return counts, bytes
}

// onMissing reposts the writes of the generations whose arrivals were lost. It withdraws
// the sender's vote, which is safe because a receiver that lacks arrivals cannot have voted,
// and counts no more of those generations.
func (s *Sender) onMissing(from messages.Engine, m *messages.Missing) {
	id, bad := grantID("grant", m.GetGrant())
	list, bad2 := generations("generations", m.GetGenerations(), &s.limits)
	t := s.target(from)
	switch {
	case bad != nil:
		s.answerMismatch(from, bad)
		return
	case bad2 != nil:
		s.answerMismatch(from, bad2)
		return
	case t == nil || t.state != granted || t.grant != id:
		s.answerMismatch(from, differs("grant", id, "the grant of "+from.String()))
		return
	case s.ended():
		return // nothing more is written; the receiver will get the outcome
	}
	s.send(from, &messages.MissingAck{})
	var lost []*write
	for _, w := range t.writes {
		if w.state == writeLanded && slices.Contains(list, w.generation) {
			lost = append(lost, w)
		}
	}
	if len(lost) == 0 {
		return // a duplicate of an earlier Missing
	}
	t.done = false
	s.box.done(outKey{from, topicDone, t.grant})
	if s.state == SenderVoted {
		s.absoluteBy.set(s.voteBy.at.Add(-s.limits.Vote))
		s.voteBy.clear()
		s.move(SenderWriting)
	}
	for _, w := range lost {
		w.state, w.arrivals = writeUnknown, nil
		w.posts = 0 // it has landed
		t.landed--
		t.left += w.bytes
		s.repost(w)
	}
	if s.forwarded != nil {
		s.fail(s.forwarded)
	}
}
