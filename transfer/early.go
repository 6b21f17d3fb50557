package transfer

import (
	"slices"
	"time"

	"kvferry/messages"
)

// EarlyVotes keeps the votes that reach a decider for rooms that its caller has
// not opened yet, and gives them to the Receiver when the room is opened. It is
// bounded in number, for each peer instance and in age. The engine acknowledges
// none of them: the room may never be opened here, because a later attempt is, and
// who voted hears that only if it asks again.
//
// Invariants:
//
//  1. len(votes) <= Limits.EarlyVotes, and of one instance <= Limits.EarlyShare.
//  2. votes has one vote of each engine for each room, in the order of coming.
type EarlyVotes struct {
	limits Limits
	votes  []earlyVote
	shares map[string]int // by instance
}

type earlyVote struct {
	room messages.RoomID
	from messages.Engine
	body any
	at   time.Time
}

// NewEarlyVotes keeps nothing yet. l has been resolved.
func NewEarlyVotes(l Limits) *EarlyVotes {
	return &EarlyVotes{limits: l, shares: map[string]int{}}
}

// Keep keeps a vote; false when it is none, or there is no room for it. Of one
// engine the first stands, but that a failure replaces landed: it is the later word
// of who has voted.
func (v *EarlyVotes) Keep(now time.Time, id messages.RoomID, from messages.Engine, body any) bool {
	landed, _ := body.(*messages.Landed)
	failed, _ := body.(*messages.Failed)
	if landed == nil && failed == nil {
		return false
	}
	v.expire(now)
	i := slices.IndexFunc(v.votes, func(e earlyVote) bool { return e.room == id && e.from == from })
	if i >= 0 {
		if failed != nil {
			v.votes[i].body = body
		}
		return true
	}
	if len(v.votes) >= v.limits.EarlyVotes || v.shares[from.Instance] >= v.limits.EarlyShare {
		return false
	}
	v.votes = append(v.votes, earlyVote{id, from, body, now})
	v.shares[from.Instance]++
	return true
}

// Take returns the votes for a room, in the order of coming, and keeps them no
// more.
func (v *EarlyVotes) Take(now time.Time, id messages.RoomID) []Received {
	v.expire(now)
	var out []Received
	v.remove(func(e earlyVote) bool {
		if e.room != id {
			return false
		}
		out = append(out, Received{From: e.from, Body: e.body})
		return true
	})
	return out
}

// Len is how many votes are kept.
func (v *EarlyVotes) Len() int { return len(v.votes) }

func (v *EarlyVotes) expire(now time.Time) {
	if len(v.votes) > 0 && now.Sub(v.votes[0].at) >= v.limits.EarlyKeep {
		v.remove(func(e earlyVote) bool { return now.Sub(e.at) >= v.limits.EarlyKeep })
	}
}

func (v *EarlyVotes) remove(gone func(earlyVote) bool) {
	v.votes = slices.DeleteFunc(v.votes, func(e earlyVote) bool {
		if !gone(e) {
			return false
		}
		if v.shares[e.from.Instance]--; v.shares[e.from.Instance] == 0 {
			delete(v.shares, e.from.Instance)
		}
		return true
	})
}
