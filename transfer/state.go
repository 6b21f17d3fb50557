package transfer

import (
	"fmt"
	"time"
)

// SenderState is the state of a Sender.
type SenderState uint8

// The states of a Sender.
const (
	SenderWaiting  SenderState = iota // waiting for a grant or a chunk
	SenderWriting                     // some data has not landed yet
	SenderVoted                       // Done has been sent for every grant
	SenderDraining                    // the room has ended, but writes may be in flight
	SenderQuiet                       // all writes have stopped; waiting for the peers' replies
	SenderClosed                      // nothing is left to do
)

// ReceiverState is the state of a Receiver.
type ReceiverState uint8

// The states of a Receiver.
const (
	ReceiverWaiting  ReceiverState = iota // the instances are not paired yet
	ReceiverGranting                      // sending grants and excuses; no byte has arrived
	ReceiverWriting                       // bytes are arriving
	ReceiverChecking                      // all data has landed; comparing sums, or reading the metadata row
	ReceiverRevoking                      // revoking the grants before the vote
	ReceiverVoted                         // waiting for the outcome
	ReceiverDraining                      // the room has ended, but some grants are not closed
	ReceiverTelling                       // the pages are released; waiting for the peers' replies
	ReceiverClosed                        // nothing is left to do
)

var (
	senderStates   = [...]string{"waiting", "writing", "voted", "draining", "quiet", "closed"}
	receiverStates = [...]string{"waiting", "granting", "writing", "checking", "revoking", "voted", "draining", "telling", "closed"}
)

func (s SenderState) String() string   { return senderStates[s] }
func (s ReceiverState) String() string { return receiverStates[s] }

// senderMoves and receiverMoves map each legal transition to its trigger. Every state
// change is checked against them. The diagrams in docs/protocol.md are generated from them.
var senderMoves = map[[2]SenderState]string{
	{SenderWaiting, SenderWriting}:  "a grant and a chunk have arrived",
	{SenderWaiting, SenderQuiet}:    "the room fails, and nothing was posted",
	{SenderWaiting, SenderClosed}:   "every target has excused the sender",
	{SenderWriting, SenderVoted}:    "the last done is sent",
	{SenderWriting, SenderDraining}: "the room fails, and writes were posted",
	{SenderWriting, SenderQuiet}:    "the room fails, and nothing was posted",
	{SenderVoted, SenderWriting}:    "a receiver reports missing arrivals",
	{SenderVoted, SenderDraining}:   "the outcome is failed or unknown, and writes were posted",
	{SenderVoted, SenderQuiet}:      "the outcome is failed or unknown, and nothing was posted",
	{SenderVoted, SenderClosed}:     "the outcome is complete",
	{SenderDraining, SenderQuiet}:   "the transport has quiesced the room",
	{SenderQuiet, SenderClosed}:     "every message is acknowledged, or Linger has passed",
}

var receiverMoves = map[[2]ReceiverState]string{
	{ReceiverWaiting, ReceiverGranting}:  "the instances are paired",
	{ReceiverWaiting, ReceiverTelling}:   "the room is dropped before it is paired",
	{ReceiverGranting, ReceiverWriting}:  "the first byte arrives, or a writer is done",
	{ReceiverGranting, ReceiverDraining}: "the room fails",
	{ReceiverWriting, ReceiverChecking}:  "every named writer is done, all arrivals are counted, and there are sums or a metadata row",
	{ReceiverWriting, ReceiverRevoking}:  "every named writer is done, all arrivals are counted, and there is nothing to check",
	{ReceiverWriting, ReceiverDraining}:  "the room fails",
	{ReceiverChecking, ReceiverRevoking}: "the sums are equal, and the metadata row belongs to this room and attempt",
	{ReceiverChecking, ReceiverDraining}: "the room fails",
	{ReceiverRevoking, ReceiverVoted}:    "every revoke is answered",
	{ReceiverRevoking, ReceiverDraining}: "the room fails",
	{ReceiverVoted, ReceiverTelling}:     "the outcome is complete",
	{ReceiverVoted, ReceiverDraining}:    "the outcome is failed or unknown",
	{ReceiverDraining, ReceiverTelling}:  "every grant is closed",
	{ReceiverTelling, ReceiverClosed}:    "every message is acknowledged, or Linger has passed",
}

// deadline is an optional point in time. The zero value never passes.
type deadline struct{ at time.Time }

func (d *deadline) set(at time.Time)        { d.at = at }
func (d *deadline) clear()                  { d.at = time.Time{} }
func (d *deadline) isSet() bool             { return !d.at.IsZero() }
func (d *deadline) passed(n time.Time) bool { return d.isSet() && !n.Before(d.at) }

// runWhile clears the deadline unless it applies. If it applies and is not set, runWhile sets it to at.
func (d *deadline) runWhile(applies bool, at time.Time) {
	switch {
	case !applies:
		d.clear()
	case !d.isSet():
		d.set(at)
	}
}

// earliest returns the earliest nonzero time, or the zero time if there is none.
func earliest(times ...time.Time) time.Time {
	var first time.Time
	for _, t := range times {
		if !t.IsZero() && (first.IsZero() || t.Before(first)) {
			first = t
		}
	}
	return first
}

func illegal(machine string, from, to fmt.Stringer) string {
	return fmt.Sprintf("transfer: %s: no transition from %s to %s", machine, from, to)
}

// postpone moves a deadline that is set to a later time.
func (d *deadline) postpone(to time.Time) {
	if d.isSet() && to.After(d.at) {
		d.set(to)
	}
}
