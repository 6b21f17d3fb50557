package survey

import (
	"cmp"
	"slices"

	"kvferry/actors/observe"
	"kvferry/actors/observe/status"
	"kvferry/engine"
)

// mergeRooms lists the live rooms, oldest first, and then the ended ones, newest first. It keeps only the closest
// matches of the query's ID, because each node knows only its own.
func mergeRooms(all []result, q status.RoomQuery) status.Rooms {
	var entries []status.Room
	for _, r := range all {
		entries = append(entries, r.Rooms.Rooms...)
	}
	entries = observe.WithUses(entries)
	list, isFarther := status.Rooms{Missing: missing(all), Similar: observe.OnlySimilar(q.ID, entries)}, observe.Farther(q.ID, entries)
	rest := entries
	for _, r := range all {
		own := rest[:len(r.Rooms.Rooms)]
		rest = rest[len(own):]
		if slices.ContainsFunc(own, func(r status.Room) bool { return !isFarther(r) }) {
			list.Omitted += r.Rooms.Omitted
		}
	}
	live, ended := []status.Room{}, []status.Room{}
	for _, r := range withLatePrefills(entries) {
		switch {
		case isFarther(r):
		case r.Outcome == "" || r.WaitsFor != "":
			live = append(live, r)
		default:
			ended = append(ended, r)
		}
	}
	slices.SortStableFunc(live, func(a, b status.Room) int { return a.Started.Compare(b.Started) })
	slices.SortStableFunc(ended, func(a, b status.Room) int {
		return cmp.Compare(b.Started.Sub(a.Started).Seconds()+b.Seconds, a.Seconds)
	})
	listed := firstRooms(live, q.Limit)
	list.Omitted += len(live) - len(listed)
	list.Rooms = append(listed, ended[:min(len(ended), q.Limit)]...)
	return list
}

// firstRooms returns the entries of as many rooms as fit a limit, so that no room seems to lack a side.
// Only the first room is cut, if it alone has more.
func firstRooms(entries []status.Room, limit int) []status.Room {
	sizes := map[observe.Use]int{}
	for _, r := range entries {
		sizes[observe.UseOf(r)]++
	}
	chosen, total := map[observe.Use]bool{}, 0
	for _, r := range entries {
		if chosen[observe.UseOf(r)] {
			continue
		}
		total += sizes[observe.UseOf(r)]
		if total > limit && len(chosen) > 0 {
			break
		}
		chosen[observe.UseOf(r)] = true
	}
	listed := slices.DeleteFunc(slices.Clone(entries), func(r status.Room) bool { return !chosen[observe.UseOf(r)] })
	return listed[:min(len(listed), limit)]
}

// withLatePrefills returns a copy of the entries, in which those with a summary have LatePrefill.
func withLatePrefills(entries []status.Room) []status.Room {
	decodes := map[observe.Use][]status.Room{}
	for _, r := range entries {
		if r.Role == status.Decode && r.Outcome == status.Complete {
			decodes[observe.UseOf(r)] = append(decodes[observe.UseOf(r)], r)
		}
	}
	entries = slices.Clone(entries)
	for i, r := range entries {
		if r.Summary == nil {
			continue
		}
		for _, decode := range decodes[observe.UseOf(r)] {
			entries[i].LatePrefill = max(entries[i].LatePrefill, headStart(decode, r))
		}
	}
	return entries
}

// headStart returns how many seconds before prefill a decode rank had a complete room. The hosts' clocks may differ, so
// it compares durations: both sides end together. A rank may also learn the outcome late, so the result is at most
// the time that it took to meet prefill.
func headStart(decode, prefill status.Room) float64 {
	var untilMet float64
	for _, s := range decode.Stages {
		if s.Name == engine.StageQueue.String() || s.Name == engine.StagePeer.String() {
			untilMet += s.Seconds
		}
	}
	return min(decode.Seconds-prefill.Seconds, untilMet)
}
