package transfer

import (
	"fmt"
	"slices"

	"kvferry/messages"
)

// Progress reports how far a room has come. It is for display and decides nothing.
type Progress struct {
	Met    bool // sender: every target has answered; receiver: prefill's caller has opened the room
	Moving bool // a write has been posted, or has arrived
	Landed bool // all data of this engine has landed, and the room has not ended yet
	Main   bool // sender: it writes the decider's metadata; a complete room has exactly one such sender

	// Receiver, once it has compared the bytes that have landed, or will not.
	Check string // equal, different or unchecked
	Path  string // mapped, direct, ring or unknown
}

// Progress returns the sender's progress.
func (s *Sender) Progress() Progress {
	waits := slices.ContainsFunc(s.targets, func(t *target) bool { return t.state != granted && t.state != excused })
	main := slices.ContainsFunc(s.targets, func(t *target) bool { return t.pair != nil && t.pair.Meta && t.receiver == s.decider() })
	return Progress{Met: len(s.targets) > 0 && !waits, Moving: s.posted, Landed: s.state == SenderVoted, Main: main}
}

// Progress returns the receiver's progress.
func (r *Receiver) Progress() Progress {
	return Progress{
		Met:    r.announced,
		Moving: r.announced && r.state >= ReceiverWriting && !r.ended(),
		Landed: r.state > ReceiverWriting && !r.ended(),
		Check:  r.result, Path: r.way.path,
	}
}

// Payload returns the bytes that have landed. A write that was repeated counts once.
func (s *Sender) Payload() (bytes uint64) {
	for _, t := range s.targets {
		for _, w := range t.writes {
			if w.state == writeLanded {
				bytes += w.bytes
			}
		}
	}
	return bytes
}

// Payload returns the bytes that the receiver's grants cover.
func (r *Receiver) Payload() (bytes uint64) {
	for _, w := range r.writers {
		bytes += w.bytes
	}
	return bytes
}

// WaitsFor describes what the sender needs next, as the object of "waits for".
func (s *Sender) WaitsFor() string {
	switch {
	case s.state == SenderDraining:
		return "its writes in flight to stop"
	case s.state == SenderVoted, s.ended() && s.outcome == nil:
		return "the outcome from " + s.decider().Short()
	case s.ended():
		return "acknowledgements"
	case !s.announced:
		return "the request to reach this prefill engine"
	}
	for _, t := range s.targets {
		switch left := len(t.writes) - t.landed; {
		case left > 0 && len(s.flying) == 0:
			return "a data connection to " + t.receiver.Short()
		case left > 0:
			return fmt.Sprintf("%d of %d writes to land at %s", left, len(t.writes), t.receiver.Short())
		case t.summing > 0:
			return s.self.Short() + " to checksum its cache"
		}
	}
	switch unanswered := s.unanswered(); {
	case !s.lastChunk() && len(s.targets) == 0: // some engines compute nothing before a grant
		return "a decode engine to ask for the request, and for this engine to compute it"
	case !s.lastChunk():
		return "this engine to compute the next chunk"
	case len(unanswered) > 0:
		return "a grant from " + listEngines(unanswered)
	}
	return "a decode engine to ask for the request"
}

// WaitsFor describes what the receiver needs next, as the object of "waits for".
func (r *Receiver) WaitsFor() string {
	switch r.state {
	case ReceiverWaiting:
		return "pairing with " + r.config.Prefill + r.unpaired
	case ReceiverGranting, ReceiverWriting:
		return r.waitsForWriters()
	case ReceiverChecking, ReceiverRevoking:
		if r.summing() {
			return r.self.Short() + " to checksum its cache"
		}
		return "this node to close the grants"
	case ReceiverDraining:
		return "its grants to close, so that no write can reach the pages"
	}
	if r.outcome != nil {
		return "acknowledgements"
	}
	if !r.decides() {
		return "the outcome from " + r.decider().Short()
	}
	return "the vote of " + listEngines(slices.DeleteFunc(slices.Clone(r.receivers), func(e messages.Engine) bool { return r.votes[e] }))
}

func (r *Receiver) waitsForWriters() string {
	var unfinished, silent []messages.Engine
	for _, w := range r.writers {
		if w.named && !(w.isDone && w.arrived()) {
			unfinished = append(unfinished, w.engine)
		}
		if w.gates && !w.acked || !r.announced && r.box.waits(outKey{w.engine, topicGrant, w.grant}) {
			silent = append(silent, w.engine)
		}
	}
	switch {
	case len(silent) > 0:
		return "an answer from " + listEngines(silent)
	case !r.announced:
		return "prefill instance " + r.config.Prefill + " to open the request"
	case r.state == ReceiverGranting:
		return "the first data from " + listEngines(unfinished)
	}
	return "more data from " + listEngines(unfinished)
}

// listEngines names the first engine and counts the others.
func listEngines(all []messages.Engine) string {
	switch len(all) {
	case 0:
		return "the other side"
	case 1:
		return all[0].Short()
	}
	return fmt.Sprintf("%s and %d more", all[0].Short(), len(all)-1)
}
