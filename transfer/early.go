package transfer

import (
	"slices"
	"time"

	"kvferry/messages"
)

// EarlyVotes stores votes that reach a decider before its caller has opened the room. It
// limits their total number, their number per peer instance and their age.
//
// The engine does not acknowledge these votes. A later attempt of the same request may
// replace the room before it is opened. A voter learns of that only from the reply to a
// resent vote, and an acknowledgement would stop its resends.
//
// Invariants:
//
//  1. There are at most Limits.EarlyVotes votes, and at most Limits.EarlyShare from one
//     instance.
//  2. There is at most one vote per engine and room. Votes are in arrival order.
type EarlyVotes struct {
	limits Limits
	votes  []earlyVote
	shares map[string]int // number of votes per instance
}

type earlyVote struct {
	room messages.RoomID
	from messages.Engine
	body any
	at   time.Time
}

// NewEarlyVotes returns an empty store. l must be the result of Limits.Resolve.
func NewEarlyVotes(l Limits) *EarlyVotes {
	return &EarlyVotes{limits: l, shares: map[string]int{}}
}

// Keep stores a Landed or Failed message. It returns false for any other body, or if the
// store is full. Failed replaces the same engine's earlier vote, because an engine can
// fail after it has sent Landed. Landed never replaces a vote.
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

// Take removes the votes for a room and returns them in arrival order.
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

// Len returns the number of stored votes.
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
		v.shares[e.from.Instance]--
		if v.shares[e.from.Instance] == 0 {
			delete(v.shares, e.from.Instance)
		}
		return true
	})
}
