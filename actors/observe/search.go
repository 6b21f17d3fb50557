package observe

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
)

// match says how closely a room has the ID of a status.RoomQuery. A search keeps only its closest matches, because
// clients count their requests, and so "job-1" is also a part of "job-10".
type match int

const (
	noMatch    match = iota
	inside           // anywhere in the request ID
	endOfWord        // up to the end of one of its words
	wholeWords       // from the start of one word to the end of one
	madeOf           // an engine has made the request ID of it
	exact            // the whole request ID, or the room's number
)

// matcher returns a function that compares a room with the ID of a status.RoomQuery.
func matcher(id string) func(messages.RoomID, engine.Label) match {
	roomText, attemptText, hasAttempt := strings.Cut(id, ".")
	room, roomErr := strconv.ParseUint(roomText, 10, 64)
	attempt, attemptErr := strconv.ParseUint(attemptText, 10, 32)
	least := inside
	if len(id) < partialIDLeast {
		least = wholeWords
		if roomErr == nil { // most of vLLM's IDs have a small number as a word
			least = madeOf
		}
	}
	return func(r messages.RoomID, l engine.Label) match {
		hasNumber := roomErr == nil && r.Room == room && (!hasAttempt || attemptErr == nil && uint64(r.Attempt) == attempt)
		if id == "" || l.RequestID == id || hasNumber {
			return exact
		}
		if m := partialMatch(l, id); m >= least {
			return m
		}
		return noMatch
	}
}

func partialMatch(l engine.Label, id string) match {
	if !l.Names(id) {
		return noMatch
	}
	if isMadeOf(l, id) {
		return madeOf
	}
	words := engine.Label{RequestID: "-" + strings.ReplaceAll(l.RequestID, "_", "-") + "-"}
	switch id = strings.ReplaceAll(id, "_", "-"); {
	case words.Names("-" + id + "-"):
		return wholeWords
	case words.Names(id + "-"):
		return endOfWord
	}
	return inside
}

// Engines add to a client's ID. Of "job-1", SGLang makes "job-1_0" for a prompt of a batch. vLLM makes "cmpl-job-1-0-8f14e45f",
// or "2_chatcmpl-job-1-8f14e45f" for one of several samples. A shape is such an ID with a star in place of the client's.
var (
	routePrefix = regexp.MustCompile(`^(cmpl|chatcmpl|generate-tokens|transcribe|translate)-`)
	plainShape  = regexp.MustCompile(`^\*_\d+$`)
	routeShape  = regexp.MustCompile(`^(\d+_)?(cmpl-\*-\d+|(chatcmpl|generate-tokens)-\*(_\d+)?|(transcribe|translate)-\*(-\d+)?)` +
		`(-[0-9a-f]+-beam-\d+)?(-[0-9a-f]{8})?$`)
	// Of vLLM without a route, as under a trainer. A client's date or counter can look the same.
	bareShape   = regexp.MustCompile(`^(\d+_)?\*-[0-9a-f]{8}$`)
	endsInCount = regexp.MustCompile(`-\d+$`)
)

// isMadeOf reports whether a label has nothing but an ID and what engines add to it.
func isMadeOf(l engine.Label, id string) bool {
	id = engine.NewLabel(id, "").RequestID
	for end := len(l.RequestID); end > 0; end = strings.LastIndexAny(l.RequestID[:end], "-_") {
		for _, head := range headsOf(l, l.RequestID[:end], id) {
			shape := head + "*" + l.RequestID[end:]
			mayBeCounter := endsInCount.MatchString(shape) && len(id) < randomIDLeast
			if plainShape.MatchString(shape) || routeShape.MatchString(shape) || bareShape.MatchString(shape) && !mayBeCounter {
				return true
			}
		}
	}
	return false
}

// headsOf returns what may precede the client's ID, if a label's stem ends with an ID. That may be the ID of an answer, which has its route.
func headsOf(l engine.Label, stem, id string) []string {
	head, hasID := strings.CutSuffix(stem, id)
	hasLostHead := hasID && len(head) <= addedHeadMost || strings.HasSuffix(id, strings.TrimLeft(stem, "?"))
	switch {
	case l.MayBeCut() && hasLostHead:
		return []string{"", "cmpl-", "chatcmpl-"}
	case hasID:
		return []string{head, head + routePrefix.FindString(id)}
	}
	return nil
}

// Farther returns a function that reports whether another request among the entries matches an ID more closely than an
// entry's. A request counts with its closest entry, because each side has its own ID for it. The entries must have their Use.
func Farther(id string, entries []status.Room) func(status.Room) bool {
	compare := matcher(id)
	return fartherBy(entries, UseOf, func(r status.Room) match { return compare(namesOf(r)) })
}

// OnlySimilar reports whether there are entries, and none of them has an ID.
func OnlySimilar(id string, entries []status.Room) bool {
	compare := matcher(id)
	return len(entries) > 0 && !slices.ContainsFunc(entries, func(r status.Room) bool { return compare(namesOf(r)) >= madeOf })
}

func namesOf(r status.Room) (messages.RoomID, engine.Label) {
	return UseOf(r).room, engine.Label{RequestID: r.RequestID}
}

// farther does for reports what Farther does. It takes all uses of a room for one, and leaves the rest to Farther.
func farther(id string, reports []*engine.Report) func(*engine.Report) bool {
	compare := matcher(id)
	roomOf := func(r *engine.Report) messages.RoomID { return r.Room }
	return fartherBy(reports, roomOf, func(r *engine.Report) match { return compare(r.Room, r.Label) })
}

func fartherBy[E any, K comparable](entries []E, keyOf func(E) K, compare func(E) match) func(E) bool {
	best, closest := noMatch, map[K]match{}
	for _, e := range entries {
		key := keyOf(e)
		closest[key] = max(closest[key], compare(e))
		best = max(best, closest[key])
	}
	return func(e E) bool { return closest[keyOf(e)] < best }
}
