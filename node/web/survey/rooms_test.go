package survey

import (
	"fmt"
	"testing"
	"time"

	"kvferry/actors/observe/status"
)

func answersWith(nodes ...[]status.Room) (all []result) {
	for node, rooms := range nodes {
		for i := range rooms {
			rooms[i].Rank = fmt.Sprint(node, "-", i)
		}
		all = append(all, result{Answer: Answer{Rooms: status.Rooms{Rooms: rooms}}})
	}
	return all
}

func numbersOf(list status.Rooms) (text string) {
	for _, r := range list.Rooms {
		text += fmt.Sprint(r.Room)
	}
	return fmt.Sprint(text, "+", list.Omitted)
}

func TestTheClosestMatchWinsAcrossNodes(t *testing.T) {
	room := func(number uint64, id string) status.Room { return status.Room{Room: number, RequestID: id} }
	for name, tc := range map[string]struct {
		second []status.Room
		want   string
	}{
		"another node has the ID":       {[]status.Room{room(3, "my-bench-1")}, "3+0"},
		"it has the ID with a suffix":   {[]status.Room{room(3, "cmpl-my-bench-1-0-8f14e45f")}, "3+0"},
		"one node has all matches":      {[]status.Room{room(4, "my-bench-12"), room(5, "my-bench-13"), room(3, "my-bench-1")}, "3+0"},
		"the sides have different IDs":  {[]status.Room{room(3, "my-bench-1_0"), room(3, "my-bench-1")}, "33+0"},
		"no node has more than a piece": {[]status.Room{room(4, "my-bench-12")}, "12+8"},
	} {
		all := answersWith([]status.Room{room(1, "my-bench-10"), room(2, "my-bench-11")}, tc.second)
		all[0].Rooms.Omitted = 7
		if got := numbersOf(mergeRooms(all, status.RoomQuery{ID: "my-bench-1", Limit: 2})); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestALimitCutsBetweenLiveRooms(t *testing.T) {
	side := func(start int64) (rooms []status.Room) {
		for i := range int64(3) {
			rooms = append(rooms, status.Room{Room: uint64(i + 1), Started: time.Unix(start+i, 0)})
		}
		return rooms
	}
	for limit, want := range map[int]string{1: "1+5", 2: "11+4", 3: "11+4", 5: "1212+2", 6: "123123+0"} {
		if got := numbersOf(mergeRooms(answersWith(side(10), side(0)), status.RoomQuery{Limit: limit})); got != want {
			t.Errorf("limit %d: got %s, want %s", limit, got, want)
		}
	}
}

func TestTheWaitForALatePrefillIsCountedOnce(t *testing.T) {
	decode := func(queue, peer, rest float64) status.Room {
		return status.Room{Role: status.Decode, Outcome: status.Complete, Started: time.Unix(999, 0), Seconds: queue + peer + rest, // its clock is wrong
			Stages: []status.Stage{{Name: "queue", Seconds: queue}, {Name: "peer", Seconds: peer}, {Name: "commit", Seconds: rest}}}
	}
	retry := decode(0, 3, 2)
	retry.Attempt = 1
	for name, tc := range map[string]struct {
		decodes []status.Room
		want    float64
	}{
		"prefill is late":                 {[]status.Room{decode(0, 3, 2)}, 3},
		"decode waits for pages too":      {[]status.Room{decode(2, 1, 2)}, 3},
		"prefill's queue explains a part": {[]status.Room{decode(0, 4, 1)}, 3},
		"prefill's queue explains all":    {[]status.Room{decode(0, 1, 1)}, 0},
		"decode is late":                  {[]status.Room{decode(0, 0, 1)}, 0},
		"one rank is early":               {[]status.Room{decode(0, 3, 2), decode(0, 0, 2)}, 3},
		"a rank learns the outcome late":  {[]status.Room{decode(0, 0, 9)}, 0},
		"only another attempt is known":   {[]status.Room{retry}, 0},
	} {
		summary := status.Summary{Queue: 1, Model: 1}
		all := answersWith([]status.Room{{Role: status.Prefill, Outcome: status.Complete, Seconds: 2, Summary: new(summary)}}, tc.decodes)
		rooms := mergeRooms(all, status.RoomQuery{Limit: 9}).Rooms
		if got := rooms[len(rooms)-1]; got.LatePrefill != tc.want || *got.Summary != summary {
			t.Errorf("%s: got %v s beside %+v, want %v s", name, got.LatePrefill, got.Summary, tc.want)
		}
	}
}
