package observe

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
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
	goesWithRefusal := refusalMates(room)
	for i, first := range byEnd {
		for _, second := range byEnd[i+1 : min(len(byEnd), i+1+matesTried)] {
			m := mates{first: first, second: second, apart: second.End().Sub(first.End())}
			isRefusedHalf := m.apart < halvesApart && (goesWithRefusal(first, second) || goesWithRefusal(second, first))
			if resultOf(first) != resultOf(second) && !isRefusedHalf {
				m.unlike = 1
			}
			isLateHalf := first.Cause != nil && second.Cause != nil && first.Cause.Kind == second.Cause.Kind
			if m.unlike == 0 || isLateHalf || second.Started.Sub(first.End()) < unlikeApart {
				all = append(all, m)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b mates) int { return cmp.Or(a.unlike-b.unlike, cmp.Compare(a.apart, b.apart)) })
	return all
}

// refusalMates returns a function that reports whether a decode entry may be the other half of a request that prefill has refused.
// It then has the cause of the first request, like a late half of that. It came when prefill had ended all others, and none was for it.
func refusalMates(room []*status.Room) func(refusal, decode *status.Room) bool {
	var lastEnd time.Time
	peers := map[string]bool{}
	for _, r := range room {
		if r.Role != status.Prefill || isReuse(r) {
			continue
		}
		peers[r.Peer] = true
		if r.End().After(lastEnd) {
			lastEnd = r.End()
		}
	}
	isFirstOfSeveral := firstOfSeveral(room)
	return func(refusal, decode *status.Room) bool {
		isStray := decode.Role == status.Decode && decode.Cause != nil && !hasMet(decode) && decode.Started.After(lastEnd) && !peers[decode.Instance]
		return refusal.Role == status.Prefill && isReuse(refusal) && isStray && !isFirstOfSeveral(decode)
	}
}

// firstOfSeveral returns a function that reports whether a decode entry is of the first of several requests that decode has had.
func firstOfSeveral(room []*status.Room) func(decode *status.Room) bool {
	decodes := slices.DeleteFunc(slices.Clone(room), func(r *status.Room) bool { return r.Role != status.Decode })
	slices.SortStableFunc(decodes, func(a, b *status.Room) int { return a.Started.Compare(b.Started) })
	isLater := func(r *status.Room) bool { return r != decodes[0] && excludes(decodes[0], r) }
	hasSeveral := slices.ContainsFunc(decodes, isLater)
	return func(decode *status.Room) bool { return hasSeveral && !isLater(decode) }
}

// WithRefusals gives the cause of a refused second use to the failed entries of its request that have not met the other side.
// Their engines have not had the number before, so they only learn how the first request ended, or wait in vain.
// The entries must have their Use. The result is a copy.
func WithRefusals(entries []status.Room) []status.Room {
	entries = slices.Clone(entries)
	refusals := map[Use]*status.Cause{}
	for _, r := range entries {
		if isReuse(&r) {
			refusals[UseOf(r)] = r.Cause
		}
	}
	for i, r := range entries {
		if refusal := refusals[UseOf(r)]; refusal != nil && r.Cause != nil && !isReuse(&r) && !hasMet(&r) && !isOwnAbort(&r) {
			entries[i].Cause = refusal
		}
	}
	return entries
}

// isReuse reports whether an engine has refused an entry because its number was used before. An entry has no code, and an
// attempt that a later one has ended has the same kind, so the words tell.
func isReuse(r *status.Room) bool {
	return r.Cause != nil && r.Cause.Kind == messages.CauseKind_CAUSE_SUPERSEDED.Name() && strings.Contains(r.Cause.Text, "was used before")
}

// isOwnAbort reports whether a failed entry's own server has aborted it. That cause cannot stem from another request.
func isOwnAbort(r *status.Room) bool {
	return r.Cause.Kind == messages.CauseKind_CAUSE_ABORTED.Name() && strings.HasPrefix(r.Cause.Origin, r.Instance+"(")
}

// hasMet reports whether an entry has found its request on the other side.
func hasMet(r *status.Room) bool {
	if r.Role == status.Prefill {
		return slices.ContainsFunc(r.Steps, func(s status.Step) bool { return s.Text == grantedStep })
	}
	return r.Stage != engine.StageQueue.String() && r.Stage != engine.StagePeer.String()
}

func resultOf(r *status.Room) string {
	if wasRefused(r) {
		return "refused"
	}
	if r.Cause != nil {
		return r.Cause.Kind
	}
	return r.Outcome
}

// wasRefused reports whether an entry has failed as the second use of a number does. It may have the cause of the first.
func wasRefused(r *status.Room) bool {
	return r.Cause != nil && (r.Seconds == 0 || r.Cause.Kind == messages.CauseKind_CAUSE_SUPERSEDED.Name())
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
	if hasArrived && wasRefused(other) {
		return true
	}
	if r.Role == other.Role {
		return r.Instance != other.Instance || r.Rank == other.Rank || dpRankOf(r) != dpRankOf(other)
	}
	// Until decode has met prefill, its peer is only what the request names.
	knowsPeer := r.Role == status.Prefill || hasMet(r)
	return knowsPeer && !wasRefused(r) && r.Peer != "" && r.Peer != other.Instance
}

// dpRankOf returns the data-parallel part of a messages.Engine.ShortRank.
func dpRankOf(r *status.Room) string {
	if first, _, _ := strings.Cut(r.Rank, "."); strings.HasPrefix(first, "dp") {
		return first
	}
	return ""
}
