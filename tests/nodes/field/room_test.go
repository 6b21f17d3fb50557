package field

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// attempt is one attempt of a room between two instances. A test opens, computes and ends its ranks in
// any order; end checks the results.
type attempt struct {
	f *fixture
	harness.Ask
	from, to       *side
	fromDP, toDP   int
	sends          []*node.Send
	receives       []*node.Receive
	senders        []*harness.Engine
	receivers      []*harness.Engine
	computed       []uint64 // by send
	sent, received []node.Result
	keep           time.Duration // decode holds its pages this long and checks them again
	partitioned    bool          // the sides cannot reach each other, so their causes may differ
}

func (f *fixture) room(from, to *side, q harness.Ask) *attempt {
	return &attempt{f: f, Ask: q, from: from, to: to}
}

// id returns the seed of the byte pattern, which differs between attempts.
func (r *attempt) id() uint64 { return r.Room*16 + uint64(r.Attempt) }

// receive opens the room on all decode ranks. It stops at the first error.
func (r *attempt) receive() error {
	for i, e := range r.to.engines {
		if e.Rank.DP != r.toDP {
			continue
		}
		if err := r.receiveOn(i); err != nil {
			return err
		}
	}
	return nil
}

// receiveOn opens the room on one decode engine.
func (r *attempt) receiveOn(i int) error {
	e := r.to.engines[i]
	opened, err := e.Decode.Receive(r.f.Ctx(10*time.Minute), node.ReceiveRequest{
		Room: r.Room, Attempt: r.Attempt, Prefill: r.from.name, PrefillDP: r.fromDP, Prefix: r.Prefix, Length: r.Length, Wait: r.Wait,
	})
	if err != nil {
		return err
	}
	r.receives, r.receivers = append(r.receives, opened), append(r.receivers, e)
	r.f.allow(e, opened.Place(), r.Prefix, r.Length)
	return nil
}

// allow records the cache rows and the metadata row that a room may write.
func (f *fixture) allow(e *harness.Engine, at kv.Placement, prefix, length uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	e.Layout.EachRow(e.Rank, &at, prefix, length, func(row kv.Row) {
		f.allowed[e] = append(f.allowed[e], allowed{row.Region, row.Offset, row.Component.HeadBytes})
	})
	m := e.KV.Meta
	f.allowed[e] = append(f.allowed[e], allowed{m.Region, m.Offset + uint64(at.MetaRow)*m.RowBytes, m.RowBytes})
}

// send opens the room on all prefill ranks.
func (r *attempt) send() error {
	for i, e := range r.from.engines {
		if e.Rank.DP != r.fromDP {
			continue
		}
		if err := r.sendOn(i); err != nil {
			return err
		}
	}
	return nil
}

// sendOn opens the room on one prefill engine.
func (r *attempt) sendOn(i int) error {
	e := r.from.engines[i]
	opened, err := e.Prefill.Open(r.f.Ctx(10*time.Minute), node.SendRequest{Room: r.Room, Attempt: r.Attempt, Tokens: r.Length, Wait: r.Wait})
	if err != nil {
		return err
	}
	r.sends, r.senders, r.computed = append(r.sends, opened), append(r.senders, e), append(r.computed, 0)
	return nil
}

// open opens both sides: decode first for even rooms, prefill first for odd ones.
func (r *attempt) open() error {
	first, second := r.receive, r.send
	if r.Room%2 == 1 {
		first, second = second, first
	}
	if err := first(); err != nil {
		return err
	}
	return second()
}

// compute computes the tokens before to, on all ranks.
func (r *attempt) compute(to uint64) {
	for i := range r.sends {
		r.computeOn(i, to)
	}
}

// computeOn computes on one rank. With the last token it writes the metadata record: the attempt's ID
// and the pipeline stage.
func (r *attempt) computeOn(i int, to uint64) {
	e, at := r.senders[i], r.sends[i].Place()
	e.Fill(r.id(), at, r.computed[i], to)
	if to == r.Length {
		record := e.Record(at.MetaRow)
		binary.LittleEndian.PutUint64(record, r.id())
		binary.LittleEndian.PutUint64(record[8:], uint64(e.Rank.PP))
	}
	r.computed[i] = to
	r.sends[i].Chunk(to)
}

// carry runs both sides to the end and returns the result.
func (r *attempt) carry(within time.Duration) node.Result {
	if err := r.open(); err != nil {
		return node.Result{Cause: err.Error()}
	}
	r.compute(r.Length)
	return r.end(within)
}

// end requires all ranks to end within a limit and to agree, and returns the result.
func (r *attempt) end(within time.Duration) node.Result {
	var sends sync.WaitGroup
	sends.Go(func() { r.endSends(within) })
	r.waitReceives(within)
	sends.Wait()
	return r.agree()
}

// endSends waits for the prefill ranks. It overwrites a rank's source pages as soon as the room is
// complete there, to expose any later read.
func (r *attempt) endSends(within time.Duration) {
	r.sent = make([]node.Result, len(r.sends))
	var all sync.WaitGroup
	for i, s := range r.sends {
		all.Go(func() {
			r.sent[i] = r.wait1(s.Wait, within)
			if at := s.Place(); r.sent[i].Complete {
				r.senders[i].Layout.EachRow(r.senders[i].Rank, &at, 0, r.Length, func(row kv.Row) {
					copy(r.senders[i].Bytes(row), poisoned)
				})
			}
			s.Free()
		})
	}
	all.Wait()
}

func (r *attempt) wait1(wait func(context.Context) (node.Result, error), within time.Duration) node.Result {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	got, err := wait(ctx)
	if err != nil {
		r.f.T.Errorf("room %d.%d: a caller has not ended within %v: %v", r.Room, r.Attempt, within, err)
	}
	return got
}

// endReceives waits for the decode ranks and returns the agreed result. Call it after endSends.
func (r *attempt) endReceives(within time.Duration) node.Result {
	r.waitReceives(within)
	return r.agree()
}

func (r *attempt) waitReceives(within time.Duration) {
	r.received = make([]node.Result, len(r.receives))
	var all sync.WaitGroup
	for i, opened := range r.receives {
		all.Go(func() {
			r.received[i] = r.wait1(opened.Wait, within)
			if r.received[i].Complete {
				r.check(i)
				time.Sleep(r.keep)
				r.check(i)
			}
			opened.Free()
		})
	}
	all.Wait()
}

// check verifies one receiver's cache and metadata.
func (r *attempt) check(i int) {
	e, at := r.receivers[i], r.receives[i].Place()
	e.Check(r.id(), at, r.Prefix, r.Length)
	record := e.Record(at.MetaRow)
	owner, stage := binary.LittleEndian.Uint64(record), binary.LittleEndian.Uint64(record[8:])
	if last := uint64(r.from.layout.PP - 1); owner != r.id() || stage != last {
		r.f.T.Errorf("room %d.%d: the metadata record is that of %d.%d from stage %d, want its own from stage %d", r.Room, r.Attempt, owner/16, owner%16, stage, last)
	}
}

// agree requires one outcome, one cause, and one copy of each byte, and returns the outcome.
func (r *attempt) agree() node.Result {
	all, bytes := append([]node.Result{}, r.received...), uint64(0)
	for _, s := range r.sent {
		if !s.Excused {
			all = append(all, s)
		}
		bytes += s.Bytes
	}
	for _, got := range all {
		if got.Complete != all[0].Complete || !r.partitioned && got.Kind != all[0].Kind || !got.Complete && got.Cause == "" {
			r.f.T.Errorf("room %d.%d: its callers do not agree: %+v", r.Room, r.Attempt, all)
			return got
		}
	}
	if len(all) == 0 {
		return node.Result{}
	}
	if len(r.received) == 0 || len(r.sent) == 0 || !all[0].Complete {
		return all[0]
	}
	want := r.to.layout.RequestBytes(r.Prefix, r.Length)
	for _, e := range r.receivers {
		want += e.KV.Meta.RowBytes
	}
	if bytes != want {
		r.f.T.Errorf("room %d.%d: %d bytes were sent, want %d: each once", r.Room, r.Attempt, bytes, want)
	}
	return all[0]
}

// aborted reports whether a room failed because a caller aborted it.
func aborted(got node.Result) bool {
	return !got.Complete && got.Kind == messages.CauseKind_CAUSE_ABORTED
}

// refusal converts the error of a refused open into a result.
func refusal(err error) node.Result {
	got := node.Result{Cause: err.Error()}
	if refused := new(actors.RefusedError); errors.As(err, &refused) {
		got.Kind = refused.Kind
	}
	return got
}
