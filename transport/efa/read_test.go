//go:build cgo && linux && !kvferry_portable

package efa

import (
	"bytes"
	"context"
	"errors"
	"math"
	"syscall"
	"testing"

	"kvferry/tests/support/efatest"
	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

func TestEachRingOfP5UsesItsFourNamedCardsAtOnce(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		hostA, hostB := f.P5(), f.P5()
		a, b := start(t, hostA, hostA.Cards...), start(t, hostB, hostB.Cards...)
		p := a.join(b)
		for gpu := range 8 {
			source := (gpu + 3) % 8
			from, to := b.ring(source), a.ring(gpu)
			b.host.Hold()
			result := begin(t.Context(), p, from, to)
			a.awaitOpenReads(4)
			b.host.Release()
			must(t, <-result)
			equal(t, "the rings are alike", bytes.Equal(from.bytes, to.bytes), true)
			for i := range 4 {
				equal(t, "bytes into a near card", a.host.Card(a.host.Cards[4*gpu+i]).Counters().BytesInto, ringBytes/4)
				equal(t, "bytes from a near card", b.host.Card(b.host.Cards[4*source+i]).Counters().BytesFrom, ringBytes/4)
			}
		}
	})
}

func TestAReadChangesOnlyItsSpans(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.P6())
		p := a.join(b)
		from, to := b.ring(1), a.ring(0)
		want := bytes.Clone(to.bytes)
		var spans []reads.Span
		for i := range uint64(8 * queueDepth) {
			s := reads.Span{From: ringBytes - 1001*i, To: 1024 * i, Bytes: i}
			copy(want[s.To:], from.bytes[s.From:][:s.Bytes])
			spans = append(spans, s)
		}
		read := func(spans ...reads.Span) error { return p.Read(t.Context(), from.region.Keys(), to.region, spans) }
		must(t, read(spans...))
		must(t, read())
		for _, bad := range []reads.Span{{From: 1, Bytes: ringBytes}, {To: ringBytes, Bytes: 1}, {From: 2, To: 2, Bytes: math.MaxUint64}} {
			wantError(t, read(whole[0], bad), "want it within")
		}
		wantError(t, p.Read(t.Context(), nil, to.region, whole), "the peer's keys")
		must(t, from.region.Close())
		wantError(t, read(whole...), "not registered")
		equal(t, "the ring is as expected", bytes.Equal(to.bytes, want), true)
	})
}

func TestNothingLandsAfterAReadHasReturned(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.Small())
		p := a.join(b)
		from, to, other := b.ring(0), a.ring(0), a.ring(0)
		for round := range queuesPerCard + 1 { // so that a place that is lost in the pool shows
			b.host.Hold()
			ctx, cancel := context.WithCancel(t.Context())
			result := begin(ctx, p, from, to)
			a.awaitOpenReads(2)
			if round%2 == 0 {
				cancel()
				equal(t, "the error matches the context's", errors.Is(<-result, context.Canceled), true)
			} else {
				b.host.Card(b.host.Cards[0]).FailReads()
				wantError(t, <-result, "has failed")
			}
			cancel()
			equal(t, "open reads", a.host.Counters().OpenReads, 0)
			before := bytes.Clone(to.bytes)
			b.host.Heal()
			mustCopy(t, p, from, other)
			equal(t, "the ring is unchanged", bytes.Equal(to.bytes, before), true)
		}
		live := a.host.Counters().Live
		equal(t, "queue pairs", live.QueuePairs, 4)
		equal(t, "completion queues", live.CompletionQueues, 4)
	})
}

func TestAStuckReadIsReportedAndKeepsItsKeys(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.Small())
		to := a.ring(0)
		b.host.Hold()
		a.host.Card(a.host.Cards[0]).FailDestruction()
		a.stuck = true
		ctx, cancel := context.WithCancel(t.Context())
		result := begin(ctx, a.join(b), b.ring(0), to)
		a.awaitOpenReads(2)
		cancel()
		if err := <-result; !errors.Is(err, reads.ErrStuck) || !errors.Is(err, context.Canceled) {
			t.Errorf("got error %v, want both causes", err)
		}
		before := a.host.Counters()
		equal(t, "open reads", before.OpenReads, 1)
		wantError(t, to.region.Close(), "stay registered")
		equal(t, "objects", a.host.Counters().Live, before.Live)
	})
}

func TestASilentPeerNeitherDelaysNorCancelsOtherReads(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, silent, healthy := start(t, f.Small()), start(t, f.Small()), start(t, f.Small())
		silentPeer, healthyPeer := a.join(silent), a.join(healthy)
		lost, from, to := silent.ring(0), healthy.ring(0), a.ring(0)
		silent.host.Hold()
		ctx, cancel := context.WithCancel(t.Context())
		var results []<-chan error
		for range 2 * queuesPerCard {
			results = append(results, begin(ctx, silentPeer, lost, to))
		}
		a.awaitOpenReads(2 * queuesPerPeer)
		must(t, healthyPeer.Prove(t.Context()))
		mustCopy(t, healthyPeer, from, to)

		healthy.host.Hold()
		survivor := begin(t.Context(), healthyPeer, from, to)
		a.awaitOpenReads(2*queuesPerPeer + 2)
		cancel()
		for _, result := range results {
			wantError(t, <-result, "canceled")
		}
		silentPeer.Close()
		healthy.host.Release()
		must(t, <-survivor)
	})
}

func TestReadsShareTheQueuePairsThatACardHasLeft(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.Small())
		p := a.join(b)
		from, to := b.ring(0), a.ring(0)
		a.host.LimitQueuePairs(2) // one of them answers
		must(t, inParallel(make([]int, 16), func(int, int) error { return <-begin(t.Context(), p, from, to) }))

		// The only queue pair is destroyed while another read waits for it.
		b.host.Hold()
		ctx, cancel := context.WithCancel(t.Context())
		first := begin(ctx, p, from, to)
		a.awaitOpenReads(2)
		second := begin(t.Context(), p, from, to)
		cancel()
		wantError(t, <-first, "canceled")
		b.host.Release()
		must(t, <-second)
	})
}

func TestAProofMakesNoQueuePairAndABurstLeavesFew(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.Small())
		p := a.join(b)
		prepared := a.host.Counters().Made
		must(t, p.Prove(t.Context()))
		equal(t, "objects after the proof", a.host.Counters().Made, prepared)
		from, to := b.ring(0), a.ring(0)
		b.host.Hold()
		var results []<-chan error
		for range 2 * queuesKept {
			results = append(results, begin(t.Context(), a.meet(b), from, to))
		}
		a.awaitOpenReads(len(results) * len(a.cards))
		b.host.Release()
		for _, result := range results {
			must(t, <-result)
		}
		p.Close()
		equal(t, "queue pairs, with the responders", a.host.Counters().Live.QueuePairs, (queuesKept+1)*len(a.cards))
	})
}

// finished is a queue pair whose one request has completed.
type finished struct{ queue }

func (finished) poll() (int, error) { return 1, nil }

// A card goes on while its process is stopped.
func TestAReadThatHasCompletedSucceedsAfterItsDeadline(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	must(t, carry(ctx, []*batch{{queue: finished{}, open: 1}}))
}

func TestARefusedAddressNamesTheZone(t *testing.T) {
	wantError(t, advise(borrowed{&verbs.CallError{Call: "ibv_create_ah", Err: syscall.EINVAL}}), "availability zone")
	equal(t, "another error", advise(syscall.ENOMEM), error(syscall.ENOMEM))
}
