package verbs

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"kvferry/internal/turns"
	"kvferry/transport/rdma"
)

// A write uses the nearest live stripe. Nearness to the source matters more than nearness to
// the target.
func TestWriteUsesTheNearestLiveStripes(t *testing.T) {
	type end struct {
		card, rail int
		live       bool
	}
	square := []end{{0, 0, true}, {0, 1, true}, {1, 0, true}, {1, 1, true}}
	for _, c := range []struct {
		name          string
		stripes       []end
		local, remote uint64
		want          []bool
	}{
		{"all are near", square, 0b11, 0b11, []bool{true, false, false, true}},
		{"one is near to both", square, 0b01, 0b10, []bool{false, true, false, false}},
		{"one local card is near", square, 0b10, 0b11, []bool{false, false, true, true}},
		{"one remote rail is near", square, 0b11, 0b01, []bool{true, false, true, false}},
		{"each stripe is near to one side only", []end{{0, 0, true}, {1, 1, true}}, 0b01, 0b10, []bool{true, false}},
		{"none is near to this side", []end{{1, 0, true}, {1, 1, true}}, 0b01, 0b10, []bool{false, true}},
		{"none is near to either", []end{{1, 0, true}, {2, 0, true}}, 0b001, 0b10, []bool{true, true}},
		{"the nearest is lost", []end{{0, 0, false}, {0, 1, true}, {1, 0, true}}, 0b01, 0b01, []bool{true, true, false}},
		{"all near ones are lost", []end{{0, 0, false}, {0, 1, false}, {1, 0, true}, {1, 1, true}}, 0b01, 0b01, []bool{true, true, true, false}},
		{"a card beyond 32", []end{{62, 0, true}, {0, 62, true}}, 1 << 62, 1 << 62, []bool{true, false}},
	} {
		s := &session{}
		for _, e := range c.stripes {
			s.stripes = append(s.stripes, &stripe{session: s, card: &card{index: e.card}, rail: e.rail, live: e.live, ready: true, ending: !e.live})
		}
		carriers, _ := places{place{near: c.local}, place{near: c.remote}}.carriers(s.stripes)
		for i, st := range s.stripes {
			if got := slices.Contains(carriers, st); got != (c.want[i] && st.live) {
				t.Errorf("%s: stripe %d from card %d to rail %d: got %v", c.name, i, st.card.index, st.rail, got)
			}
		}
	}
}

// A card whose partner is cut off finds all other rails. Memory without a place must not crowd on it.
func TestNoCardCarriesMoreStripesOfARouteThanOthers(t *testing.T) {
	const cards = 8
	f := newSoft()
	for i := range cards {
		f.sever(fmt.Sprintf("a%d", i), "b3", true)
	}
	w := newSoftPair(t, f, cards, cards)
	defer w.Close()
	eventually(t, "a3 has a partner", func() bool { return joins(w.a, "b", 3, 0) })
	w.connected()
	w.a.mu.Lock()
	defer w.a.mu.Unlock()
	var counts [cards]int
	carriers, _ := places{}.carriers(w.a.core.Sessions["b"].stripes)
	for _, st := range carriers {
		counts[st.card.index]++
	}
	if slices.Max(counts[:]) > 2*queuePairsDefault {
		t.Errorf("carriers by card: got %v, want at most %d each", counts, 2*queuePairsDefault)
	}
}

// A short wait may miss a track that works. If it made the next one short too, that track might never be found.
func TestOnlyAFullWaitInVainShortensLaterWaits(t *testing.T) {
	for wait, shortens := range map[time.Duration]bool{trackTimeout: true, trackTimeout / 2: false} {
		s, now := &session{provider: &Provider{}}, time.Unix(1000, 0)
		r := &track{places: places{source: place{refused: 1}}, cutOff: now.Add(-wait), refuseAt: now}
		r.pushLocked(&write{Write: &rdma.Write{}})
		s.checkKeysLocked(r, noWay, now)
		if got := s.provider.foundNoTrack.Equal(now); got != shortens {
			t.Errorf("after a wait of %v, later ones are short: got %v, want %v", wait, got, shortens)
		}
	}
}

// A poster cuts without the lock, so an older room may come meanwhile.
func TestATrackServesRoomsInOrderAndLosesNoWrite(t *testing.T) {
	var r track
	push := func(room rdma.Tag) {
		r.pushLocked(&write{Write: &rdma.Write{Tag: room, Priority: turns.Priority{Arrival: time.Unix(int64(room), 0)}}, spans: make([]span, 2)})
	}
	push(3)
	push(2)
	var got []rdma.Tag
	for b := r.takeLocked(); b != nil; b = r.takeLocked() {
		w := b.First()
		if len(got) == 0 {
			push(1)
		}
		got = append(got, w.Tag)
		w.spans = w.spans[1:]
		r.returnLocked(b)
	}
	if want := []rdma.Tag{2, 1, 1, 2, 3, 3}; !slices.Equal(got, want) || r.queue.Len() > 0 {
		t.Errorf("got chunks of the rooms %v and %d writes left, want %v and none", got, r.queue.Len(), want)
	}
}
