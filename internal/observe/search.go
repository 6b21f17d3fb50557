package observe

import (
	"strconv"
	"strings"

	"kvferry/internal/engine"
	"kvferry/internal/observe/status"
	"kvferry/messages"
)

// match says how closely a room has the ID of a status.RoomQuery. A search keeps only its closest matches, because
// clients count their requests, and so "job-1" is also a part of "job-10".
//
// Engines add words to a client's ID, and join them with "-" or "_". Of "job-1", vLLM makes "cmpl-job-1-0-8f14e45f",
// or "2_chatcmpl-job-1-8f14e45f" for one of several samples. SGLang makes "job-1_0" for a prompt of a batch.
type match int

const (
	noMatch    match = iota
	inside           // anywhere in the request ID
	endOfWord        // up to the end of one of its words
	wholeWords       // from the start of one word to the end of one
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
	words := engine.Label{RequestID: "-" + strings.ReplaceAll(l.RequestID, "_", "-") + "-"}
	switch id = strings.ReplaceAll(id, "_", "-"); {
	case words.Names("-" + id + "-"):
		return wholeWords
	case words.Names(id + "-"):
		return endOfWord
	}
	return inside
}

// Farther returns a function that reports whether another room among the entries matches an ID more closely than an
// entry's room. A room counts with its closest entry, because each side has its own ID for the request.
func Farther(id string, entries []status.Room) func(status.Room) bool {
	return fartherBy(id, entries, func(r status.Room) (messages.RoomID, engine.Label) {
		return messages.RoomID{Room: r.Room, Attempt: r.Attempt}, engine.Label{RequestID: r.RequestID}
	})
}

// farther does the same for reports.
func farther(id string, reports []*engine.Report) func(*engine.Report) bool {
	return fartherBy(id, reports, func(r *engine.Report) (messages.RoomID, engine.Label) { return r.Room, r.Label })
}

func fartherBy[E any](id string, entries []E, namesOf func(E) (messages.RoomID, engine.Label)) func(E) bool {
	compare, best, rooms := matcher(id), noMatch, map[messages.RoomID]match{}
	for _, e := range entries {
		room, label := namesOf(e)
		rooms[room] = max(rooms[room], compare(room, label))
		best = max(best, rooms[room])
	}
	return func(e E) bool {
		room, _ := namesOf(e)
		return rooms[room] < best
	}
}
