package turns

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// link carries one item of its rooms in each second.
type link struct {
	Queue[int, int]
	now   time.Time
	left  []int // by room
	ended []int
}

func (l *link) add(lane uint64, items int) (room int) {
	room = len(l.left)
	l.left = append(l.left, items)
	for ; items > 0; items-- {
		l.Push(room, Priority{Lane: Lane{To: lane}, Arrival: l.now.Add(time.Duration(room)), Left: uint64(items) << 20}, room)
	}
	return room
}

func (l *link) carry() (room int) {
	b := l.Next()
	room = b.First()
	l.Use(b)
	l.Pop(b)
	l.now = l.now.Add(time.Second)
	l.left[room]--
	if l.left[room] == 0 {
		l.ended = append(l.ended, room)
	}
	return room
}

func (l *link) turnsUntilEndOf(room int) (turns int) {
	for ; l.left[room] > 0; turns++ {
		l.carry()
	}
	return turns
}

func TestEqualRoomsGoOneAfterAnotherWhicheverIsPushedFirst(t *testing.T) {
	l := link{left: slices.Repeat([]int{10}, 20)}
	for i, room := range rand.New(rand.NewPCG(1, 1)).Perm(len(l.left)) {
		for left := uint64(10); left > 0; left-- {
			l.Push(room, Priority{Arrival: time.Unix(int64(room), 0), Left: left}, room)
		}
		if i == 0 {
			l.carry() // this room has begun before the others came
		}
	}
	for room, want := range slices.Clone(l.left) {
		if got := l.turnsUntilEndOf(room); got != want {
			t.Fatalf("room %d: got %d turns after the room before it, want %d", room, got, want)
		}
	}
}

func TestAShortRoomWaitsNoLongerThanWithEvenShares(t *testing.T) {
	for _, long := range []int{1, 2, 7, 100} {
		for _, after := range []time.Duration{0, time.Hour} {
			var l link
			for range long {
				l.add(0, 100)
			}
			l.now = l.now.Add(after)
			want := 3
			if after > lateAfter {
				want *= min(long+1, lateEvery)
			}
			if got := l.turnsUntilEndOf(l.add(0, 3)); got > want {
				t.Errorf("%v after %d long rooms: got %d turns, want at most %d", after, long, got, want)
			}
		}
	}
}

func TestEndlessShortRoomsDelayABacklogByLittle(t *testing.T) {
	var l link
	for range 10 {
		l.add(0, 100)
	}
	for range 1200 {
		l.add(0, 1)
		l.carry()
	}
	if long := l.left[:10]; slices.Max(long) > 0 {
		t.Errorf("items left of the long rooms: got %v, want none", long)
	}
}

func TestNoLaneWaitsForTheBacklogOfAnother(t *testing.T) {
	var l link
	for range 50 {
		l.add(0, 10)
	}
	if got := l.turnsUntilEndOf(l.add(1, 10)); got != 20 {
		t.Errorf("got %d turns, want 20", got)
	}
}

func TestRoomsWithoutAPriorityTakeTurnsEvenly(t *testing.T) {
	l := link{left: []int{2, 2, 1}}
	for _, room := range []int{0, 0, 1, 1, 2} {
		l.Push(room, Priority{}, room)
	}
	for turn, want := range []int{0, 1, 2, 0, 1} {
		if got := l.carry(); got != want {
			t.Fatalf("turn %d: got room %d, want %d", turn, got, want)
		}
	}
}

func TestAHeldRoomHoldsUpNoOtherAndKeepsItsPlace(t *testing.T) {
	var l link
	l.add(0, 5)
	held := l.Next()
	l.Hold(held)
	if l.HasNext() || l.Next() != nil {
		t.Fatal("a held backlog has a turn")
	}
	l.turnsUntilEndOf(l.add(0, 5))
	last := l.add(0, 5)
	l.Release(held)
	l.turnsUntilEndOf(last)
	if want := []int{1, 0, 2}; !slices.Equal(l.ended, want) {
		t.Errorf("got the order %v, want %v", l.ended, want)
	}
}

// Callers unlock, or run other code, between Next and Pop.
func TestEachItemLeavesOnceWhateverIsPushedDuringATurn(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var q Queue[int, int]
	var pushed, got []int
	push := func() {
		room := random.IntN(20)
		q.Push(room, Priority{Lane: Lane{To: random.Uint64N(3)}, Arrival: time.Unix(int64(room), 0), Left: random.Uint64N(100)}, len(pushed))
		pushed = append(pushed, len(pushed))
	}
	for range 5000 {
		push()
		b := q.Next()
		got = append(got, b.First())
		push()
		q.Use(b)
		q.Pop(b)
		got = append(got, q.Drop(random.IntN(40))...)
		if want := len(pushed) - len(got); q.Len() != want || q.HasNext() != (want > 0) {
			t.Fatalf("got %d items, want %d", q.Len(), want)
		}
	}
	got = append(got, q.DropAll()...)
	slices.Sort(got)
	if !slices.Equal(got, pushed) {
		t.Errorf("got %d items, want each of %d once", len(got), len(pushed))
	}
}
