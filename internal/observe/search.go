package observe

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"kvferry/internal/engine"
	"kvferry/internal/observe/status"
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
			least = exact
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
// or "2_chatcmpl-job-1-8f14e45f" for one of several samples. Only the routes of dashedRoute put a dash before the prompt's number.
var (
	addedHead   = regexp.MustCompile(`^(\d+_)?((cmpl|chatcmpl|generate-tokens|transcribe|translate)-)?$`)
	addedTail   = regexp.MustCompile(`^(?:([-_])\d+)?(?:-[0-9a-f]+-beam-\d+)?(?:-[0-9a-f]{8})?$`)
	dashedRoute = regexp.MustCompile(`^(\d+_)?(cmpl|transcribe|translate)-`)
)

// isMadeOf reports whether a label has nothing but an ID and what engines add to it.
func isMadeOf(l engine.Label, id string) bool {
	id = engine.NewLabel(id, "").RequestID
	for end := len(l.RequestID); end > 0; end = strings.LastIndexAny(l.RequestID[:end], "-_") {
		stem := l.RequestID[:end]
		head, hasID := strings.CutSuffix(stem, id)
		hasStart := hasID && addedHead.MatchString(head)
		if l.MayBeCut() {
			hasStart = hasID && len(head) <= addedHeadMost || strings.HasSuffix(id, strings.TrimLeft(stem, "?"))
		}
		if hasStart && isAddedTail(l, l.RequestID[end:]) {
			return true
		}
	}
	return false
}

func isAddedTail(l engine.Label, tail string) bool {
	parts := addedTail.FindStringSubmatch(tail)
	if parts == nil {
		return false
	}
	hasDashedNumber := parts[1] == "-" && len(tail) != len("-12345678") // the random end may be all digits
	return !hasDashedNumber || l.MayBeCut() || dashedRoute.MatchString(l.RequestID)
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
