package ctl

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/actors/observe/status"
)

// side holds the ranks of one instance in one room.
type side []status.Room

// groupRooms groups entries by request, in order of appearance, and each room by side, prefill first.
func groupRooms(entries []status.Room) (rooms [][]side) {
	for _, room := range groupBy(entries, useOf) {
		slices.SortStableFunc(room, func(a, b status.Room) int {
			return cmp.Or(cmp.Compare(b.Role, a.Role), cmp.Compare(len(a.Rank), len(b.Rank)), cmp.Compare(a.Rank, b.Rank))
		})
		rooms = append(rooms, groupBy(side(room), func(r status.Room) string { return r.Instance }))
	}
	return rooms
}

// groupBy groups the entries that have the same key, in order of appearance.
func groupBy[S ~[]E, E any](entries S, key func(E) string) (groups []S) {
	index := map[string]int{}
	for _, r := range entries {
		i, ok := index[key(r)]
		if !ok {
			i, groups = len(groups), append(groups, nil)
			index[key(r)] = i
		}
		groups[i] = append(groups[i], r)
	}
	return groups
}

// slowest returns the rank that holds the side up: the one that is furthest behind, or that took longest.
func (s side) slowest() status.Room {
	progress := func(r status.Room) int {
		return slices.Index([]bool{r.Outcome == "", r.WaitsFor != "", r.Outcome == status.Failed, !r.Excused, true}, true)
	}
	return slices.MinFunc(s, func(a, b status.Room) int {
		return cmp.Or(progress(a)-progress(b), len(a.Stages)-len(b.Stages), cmp.Compare(b.Seconds, a.Seconds))
	})
}

func (s side) bytes() (sum uint64) {
	for _, r := range s {
		sum += r.Bytes
	}
	return sum
}

func idOf(r status.Room) string { return roomID(r.Room, r.Attempt) }

// useOf tells apart the requests of one answer.
func useOf(r status.Room) string { return fmt.Sprint(idOf(r), " ", r.Use) }

// isSameEntry reports whether two answers have an entry in common.
func isSameEntry(a, b status.Room) bool {
	return idOf(a) == idOf(b) && a.Instance == b.Instance && a.Rank == b.Rank && a.Started.Equal(b.Started)
}

func numberOf(r status.Room) string { return fmt.Sprint(r.Room) }

func roomID(room uint64, attempt uint32) string {
	if attempt == 0 {
		return fmt.Sprint(room)
	}
	return fmt.Sprintf("%d.%d", room, attempt)
}

func stateOf(r status.Room) string { return cmp.Or(r.Outcome, r.Stage) }

func ago(t time.Time) string { return duration(time.Since(t).Seconds()) + " ago" }

// summary says where the time of a complete room went. It is "" unless this is prefill's side.
func (s side) summary() string {
	for _, r := range s {
		t := r.Summary
		if t == nil {
			continue
		}
		text := fmt.Sprintf("the transfer added %s; waited for prefill's queue %s, for decode %s, for the model %s",
			duration(t.Added), duration(t.Queue), duration(t.Decode), duration(t.Model))
		if r.LatePrefill > 0 {
			text += ", for prefill to get the request " + duration(r.LatePrefill)
		}
		return text
	}
	return ""
}

// explain returns why a room failed, or what it waits for.
func explain(r status.Room) string {
	waits := prefixed("waits for ", r.WaitsFor)
	switch {
	case r.Cause != nil:
		return joinDistinct("; ", fmt.Sprintf("in stage %s, class %s: %s", r.Stage, r.Cause.Class, r.Cause.Text), waits)
	case r.Excused:
		return "had nothing to send"
	}
	return waits
}

func clock(t time.Time) string { return t.Local().Format(time.TimeOnly + " MST") }
