package survey

import (
	"fmt"
	"slices"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
)

// explainReuses gives a pair's last failure the cause that its room is listed with, if some node has refused that room's number.
// The node that reports the failure may know only how the number's first request ended; see observe.WithRefusals.
func (s *Survey) explainReuses(pairs []status.Pair, all []result) {
	for _, p := range pairsWithReuses(pairs, all) {
		rooms := status.RoomQuery{Live: true, Ended: true, ID: fmt.Sprint(p.LastFailure.Room), Limit: reuseEntries}
		answers, err := s.askAll(hostsOf(*p, all), func(cluster.Member) Query { return Query{Kind: KindRooms, Rooms: rooms, Limit: rooms.Limit} })
		if err != nil {
			return // the node is busy, and the failure keeps its own cause
		}
		rooms.Limit *= len(answers)
		p.LastFailure = withListedCause(*p.LastFailure, mergeRooms(answers, rooms).Rooms)
	}
}

// pairsWithReuses returns the pairs whose last failure has a number that was refused, newest failure first.
func pairsWithReuses(pairs []status.Pair, all []result) (found []*status.Pair) {
	reused := map[uint64]bool{}
	for _, r := range all {
		for _, number := range r.Reused {
			reused[number] = true
		}
	}
	for i, p := range pairs {
		if p.LastFailure != nil && reused[p.LastFailure.Room] {
			found = append(found, &pairs[i])
		}
	}
	slices.SortStableFunc(found, func(a, b *status.Pair) int { return b.LastFailure.Time.Compare(a.LastFailure.Time) })
	return found[:min(len(found), reusesMost)]
}

// hostsOf returns the nodes that have answered, and have an engine of a pair.
func hostsOf(p status.Pair, all []result) (hosts []cluster.Member) {
	for _, r := range all {
		if slices.ContainsFunc(r.Node.Engines, func(e status.Engine) bool { return e.Instance == p.Prefill || e.Instance == p.Decode }) {
			hosts = append(hosts, r.member)
		}
	}
	return hosts
}

// withListedCause returns a failure with the cause of its entry.
func withListedCause(f status.Failure, entries []status.Room) *status.Failure {
	nearest := endRounding
	for _, r := range entries {
		if apart := r.End().Sub(f.Time).Abs(); r.Room == f.Room && r.Attempt == f.Attempt && r.Cause != nil && apart < nearest {
			f.Cause, nearest = *r.Cause, apart
		}
	}
	return &f
}
