package observe

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
)

func ended(room uint64, complete bool) *engine.Report {
	r := &engine.Report{
		Engine: messages.Engine{Instance: "d"}, Peer: "p", Partner: "p", Room: messages.RoomID{Room: room}, Bytes: 1000,
		Outcome: &messages.Outcome{Complete: complete}, Times: engine.Times{Called: time.Now(), Ended: time.Now()},
	}
	if !complete {
		r.Outcome.Cause = messages.NewCause(messages.CauseKind_CAUSE_ABORTED, "the client left", "")
	}
	return r
}

func TestCompleteRoomsDoNotPushOutFailures(t *testing.T) {
	r := NewRecorder("a")
	r.RoomEnded(ended(1, false))
	for i := range uint64(endedKept + 5) {
		r.RoomEnded(ended(2+i, true))
	}
	for id, want := range map[string]int{"1": 1, "6": 0, "7": 1, "": 3} {
		if got := r.Ended(status.RoomQuery{Ended: true, ID: id, Limit: 3}); len(got) != want || id == "" && got[0].Room.Room != endedKept+6 {
			t.Errorf("id %q: got %d rooms, want %d, newest first", id, len(got), want)
		}
	}
}

func TestABlockedSinkHoldsUpNoActor(t *testing.T) {
	entered, release, got := make(chan struct{}, 2), make(chan struct{}), 0
	r := NewRecorder("a", func(batch []*engine.Report) {
		entered <- struct{}{}
		<-release
		got += len(batch)
	})
	r.RoomEnded(ended(1, true))
	<-entered
	for range pendingMost + 7 {
		r.RoomEnded(ended(2, true))
	}
	close(release)
	if r.Flush(); got != pendingMost+1 || r.Counters().LostReports != 7 {
		t.Errorf("the sink got %d reports and %d are counted as lost, want %d and 7", got, r.Counters().LostReports, pendingMost+1)
	}
}

func TestTrafficCountsRoomsOnceAndItsRateDecays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRecorder("a")
		for i := range uint64(100) {
			other := ended(i, i > 0)
			other.Engine.Rank.TP = 1
			r.RoomEnded(ended(i, i > 0))
			r.RoomEnded(other)
			time.Sleep(100 * time.Millisecond)
		}
		got := r.Traffic(time.Now(), "p", "d")
		if got.Complete != 99 || got.Failed != 1 || got.Bytes != 198_000 || got.BytesPerSecond != 20_000 || got.LastFailure.Class != "caller" {
			t.Errorf("got %+v", got)
		}
		if got := r.Traffic(time.Now().Add(rateWindow), "p", "d"); got.BytesPerSecond != 0 {
			t.Errorf("an idle pair moves %v bytes a second", got.BytesPerSecond)
		}
	})
}

func TestPairsAreBounded(t *testing.T) {
	r := NewRecorder("a")
	for i := range pairsKept + 10 {
		report := ended(1, true)
		report.Partner = fmt.Sprint(i)
		r.RoomEnded(report)
	}
	invented := ended(1, false)
	invented.Partner = ""
	if r.RoomEnded(invented); len(r.pairs) != pairsKept || r.pairs[pairName{"0", "d"}] != nil || r.pairs[pairName{"p", "d"}] != nil {
		t.Errorf("got %d pairs, want %d, without the oldest pair and without the invented pair", len(r.pairs), pairsKept)
	}
}

func TestRoomsAreFoundByNumberAttemptOrRequest(t *testing.T) {
	for id, want := range map[string]bool{
		"": true, "42": true, "42.1": true, "cmpl-0123456789-0": true, "0123456789": true,
		"4": false, "42.0": false, "42.": false, "42.x": false, "0123": false, "0": false,
	} {
		if got := matcher(id)(messages.RoomID{Room: 42, Attempt: 1}, engine.Label{RequestID: "cmpl-0123456789-0"}) != noMatch; got != want {
			t.Errorf("%q: got %t", id, got)
		}
	}
}

func TestPagesAreListedAsRuns(t *testing.T) {
	table := func(window uint64, pages ...uint32) (t kv.PoolTable) {
		t.Window, t.Pages = window, pages
		return t
	}
	if got, want := pageNumbers([]kv.PoolTable{table(0, 9, 2, 1, 3, 3), table(64), table(128, 7)}), "1-3,9; window 128: 7"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestEventsAreTheLogWithoutCompleteRooms(t *testing.T) {
	events := NewEvents("a")
	log := events.Tee(zap.NewNop()).With(zap.String("node", "a"))
	_, more := events.After(0)
	log.Debug("detail")
	log.Info("link up", zap.String("peer", "b"))
	LogRooms(log)([]*engine.Report{ended(1, true), ended(2, false)})
	<-more
	var got []string
	all, _ := events.After(0)
	for _, e := range all {
		got = append(got, fmt.Sprint(e.Sequence, " ", e.Message, " ", e.Fields["node"], e.Fields["peer"], e.Fields["cause"]))
	}
	if later, _ := events.After(1); !slices.Equal(got, []string{"1 link up b", "2 room failed the client left"}) || len(later) != 1 {
		t.Errorf("got %q, and %d after the first", got, len(later))
	}
}
