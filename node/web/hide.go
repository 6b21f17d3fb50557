package web

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kvferry/actors/observe/status"
)

// This file removes from an answer what a request or an engine has written. The node that serves HTTP does that, because
// only it knows the client. Concurrent requests share the answers of a survey, so each function changes only copies.

// hideCause replaces the text of every cause, because its kind does not prove who wrote it: a text can wrap an
// engine's reason, which can quote a prompt, or have the address that a request names, or the hash of its prompt.
// It removes the code, which an engine may have written too.
func hideCause(c status.Cause) status.Cause {
	c.Text, c.Code = c.Kind+" (details hidden)", ""
	return c
}

func hidePairs(pairs []status.Pair) []status.Pair {
	pairs = slices.Clone(pairs)
	for i, p := range pairs {
		if f := p.LastFailure; f != nil {
			pairs[i].LastFailure = &status.Failure{Room: f.Room, Attempt: f.Attempt, Time: f.Time, Cause: hideCause(f.Cause)}
		}
	}
	return pairs
}

func hideRooms(rooms []status.Room) []status.Room {
	rooms = slices.Clone(rooms)
	for i, r := range rooms {
		rooms[i] = hideRoom(r)
	}
	return rooms
}

// earlyWaits has the stages in which decode has not met prefill, and what it waits for in each. In those stages, decode's
// peer is whatever the request names, and its own account of the wait quotes that.
var earlyWaits = map[string]string{"queue": "its pages", "peer": "prefill to have the request"}

const releaseWait = "the room to release its pages"

func hideRoom(r status.Room) status.Room {
	r.RequestID = ""
	if r.Cause != nil {
		r.Cause = new(hideCause(*r.Cause))
	}
	wait, early := earlyWaits[r.Stage]
	if r.Role == status.Prefill || !early {
		return r
	}
	r.Peer = ""
	if r.Outcome == "" {
		r.WaitsFor = wait
	} else if r.WaitsFor != "" {
		r.WaitsFor = releaseWait
	}
	return r
}

func hidePools(pools []status.Pool) []status.Pool {
	pools = slices.Clone(pools)
	for i, p := range pools {
		pools[i].Holders = slices.Clone(p.Holders)
		for j, h := range p.Holders {
			pools[i].Holders[j] = hideHolder(h, p.Role)
		}
	}
	return pools
}

// hideHolder treats every holder at decode as early (see earlyWaits), because a holder does not tell its stage.
func hideHolder(h status.Holder, role string) status.Holder {
	h.RequestID = ""
	if role == status.Prefill {
		return h
	}
	h.Peer = ""
	if h.By == "room" {
		h.Why = "waits for " + releaseWait
	}
	return h
}

// byNumber returns an ID that selects the same rooms by their number as id does, and none by its request ID. It
// reports whether id is empty, ROOM or ROOM.ATTEMPT.
//
// A node also looks for the end of an ID in its request IDs. Dropping such rooms from its answer would still show them in the counts and limits.
// So the last number gets more leading zeros than a request ID has.
func byNumber(id string) (_ string, ok bool) {
	if id == "" {
		return "", true
	}
	roomText, attemptText, hasAttempt := strings.Cut(id, ".")
	room, err := strconv.ParseUint(roomText, 10, 64)
	if err != nil || !hasAttempt {
		return fmt.Sprintf("%0*d", paddedDigits, room), err == nil
	}
	attempt, err := strconv.ParseUint(attemptText, 10, 32)
	return fmt.Sprintf("%d.%0*d", room, paddedDigits, attempt), err == nil
}
