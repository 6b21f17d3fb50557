package observe

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
	"kvferry/messages/codes"
)

// A router may give several requests one room number. Nothing on the wire tells them apart, the two sides have different IDs
// for a request, and the hosts' clocks may differ. So entries count as one request unless a fact speaks against it. Where that
// leaves a choice, those go together that have the same result, and then those that have ended closest in time.
//
// This file reads only what every viewer may see, and whether a number was used before. So Use gives no detail away.

// Use names one request's use of a room.
type Use struct {
	room   messages.RoomID
	number int
}

// UseOf returns the use to which an entry belongs.
func UseOf(r status.Room) Use { return Use{messages.RoomID{Room: r.Room, Attempt: r.Attempt}, r.Use} }

// WithUses returns a copy of the entries, in which each has its Use.
func WithUses(entries []status.Room) []status.Room {
	entries = slices.Clone(entries)
	rooms := map[Use][]*status.Room{}
	for i := range entries {
		r := &entries[i]
		r.Use = 0
		rooms[UseOf(*r)] = append(rooms[UseOf(*r)], r)
	}
	for _, room := range rooms {
		numberUses(room)
	}
	return entries
}

// request is the entries that are taken for one request.
type request struct{ entries []*status.Room }

func numberUses(room []*status.Room) {
	requests := make(map[*status.Room]*request, len(room))
	for _, r := range room {
		requests[r] = &request{[]*status.Room{r}}
	}
	for _, m := range likelyMates(room) {
		own, other := requests[m.first], requests[m.second]
		if own == other || !own.fits(other) {
			continue
		}
		own.entries = append(own.entries, other.entries...)
		for _, r := range other.entries {
			requests[r] = own
		}
	}
	numbers := map[*request]int{}
	for _, r := range slices.SortedStableFunc(slices.Values(room), func(a, b *status.Room) int { return a.Started.Compare(b.Started) }) {
		if _, ok := numbers[requests[r]]; !ok {
			numbers[requests[r]] = len(numbers)
		}
		r.Use = numbers[requests[r]]
	}
}

// mates are two entries that may belong to one request.
type mates struct {
	first, second *status.Room
	unlike        int           // 1 if their results differ
	apart         time.Duration // their ends
}

// likelyMates pairs each entry with those that have ended next, the likeliest pairs first.
func likelyMates(room []*status.Room) (all []mates) {
	byEnd := slices.SortedStableFunc(slices.Values(room), func(a, b *status.Room) int { return a.End().Compare(b.End()) })
	for i, first := range byEnd {
		for _, second := range byEnd[i+1 : min(len(byEnd), i+1+matesTried)] {
			m := mates{first: first, second: second, apart: second.End().Sub(first.End())}
			if resultOf(first) != resultOf(second) {
				m.unlike = 1
			}
			if m.unlike == 0 || second.Started.Sub(first.End()) < unlikeApart {
				all = append(all, m)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b mates) int { return cmp.Or(a.unlike-b.unlike, cmp.Compare(a.apart, b.apart)) })
	return all
}

// isRetry reports whether an entry was refused because an earlier request has had its number.
func isRetry(r *status.Room) bool { return r.Cause != nil && r.Cause.Code == codes.UsedBefore }

// hasMet reports whether an entry has found its request on the other side.
func hasMet(r *status.Room) bool {
	if r.Role == status.Prefill {
		return slices.ContainsFunc(r.Steps, func(s status.Step) bool { return s.Text == grantedStep })
	}
	return r.Stage != engine.StageQueue.String() && r.Stage != engine.StagePeer.String()
}

func resultOf(r *status.Room) string {
	if r.Cause != nil {
		return r.Cause.Kind
	}
	return r.Outcome
}

func (q *request) fits(other *request) bool {
	for _, a := range q.entries {
		if slices.ContainsFunc(other.entries, func(b *status.Room) bool { return excludes(a, b) || excludes(b, a) }) {
			return false
		}
	}
	return true
}

// excludes reports whether an entry shows that another cannot be of its request.
func excludes(r, other *status.Room) bool {
	hasArrived := r.Outcome == status.Complete && !r.Excused
	isFirst := hasArrived || hasMet(r) && !isRetry(r)
	if isFirst && isRetry(other) {
		return true
	}
	if r.Role == other.Role {
		return r.Instance != other.Instance || r.Rank == other.Rank || dpRankOf(r) != dpRankOf(other)
	}
	// Until decode has met prefill, its peer is only what the request names.
	knowsPeer := r.Role == status.Prefill || hasMet(r)
	return knowsPeer && !isRetry(r) && r.Peer != "" && r.Peer != other.Instance
}

// dpRankOf returns the data-parallel part of a messages.Engine.ShortRank.
func dpRankOf(r *status.Room) string {
	if first, _, _ := strings.Cut(r.Rank, "."); strings.HasPrefix(first, "dp") {
		return first
	}
	return ""
}
