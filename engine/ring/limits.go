package ring

import (
	"cmp"
	"time"

	"kvferry/pairing/paths"
)

const (
	// SlotBytesMost lets an engine address a slot with 32-bit integers, which a GPU divides much faster.
	SlotBytesMost = 1 << 30

	// SlotsLeast leaves one slot for a server that holds none; see furtherMost.
	SlotsLeast = 2

	// SlotsMost is far above what keeps a bus busy.
	SlotsMost = 1024

	// TestWriteBytes is the size of a test write: one page, and the largest packet of an RDMA network.
	TestWriteBytes = 4 << 10

	// TagBytes is the size of the random bytes that end an outbox. Their hash is its name.
	TagBytes = 4 << 10

	// ScratchBytes lets an engine without a ring have test writes under way with 16 peers.
	ScratchBytes = 16 * TestWriteBytes

	// failuresMost bounds the failed test writes that a node remembers, since it does not learn when a peer's engine is gone.
	failuresMost = 4096

	// HandleBytesMost is the size of NVIDIA's fabric handle, and of AMD's IPC handle.
	HandleBytesMost = 64

	// laneParts is how many parts one pair of engines may have under way. It is above the eight slots that a
	// pair gets of a default ring, so that a freed slot finds a request for it.
	laneParts = 12

	// grantParts bounds what a receiver remembers for one grant. A correct sender stays within laneParts.
	grantParts = 4 * laneParts

	// errorBytesMost limits the text of an error from an engine or a peer.
	errorBytesMost = 512
)

// furtherMost returns how many slots of a ring may be taken beyond the first of each server. Any engine may take
// one while they are fewer than forAny. That is half of the ring, which keeps a lone pair's bus busy. An engine that
// holds none may take one while they are fewer than forFirst, so that a stopped rank does not block the other ranks
// of its server. Both leave at least one slot for another server.
func furtherMost(slots int) (forAny, forFirst int) {
	return min(slots/2, slots-SlotsLeast), min(slots/2+slots/4, slots-SlotsLeast)
}

// outboxSlotsMost returns how many outbox slots one server may hold. That is eight of the default twelve: as many as a pair has slots at
// its receiver. The rest serves the others while that server is stopped.
func outboxSlotsMost(slots int) int { return max(1, slots*2/3) }

// mapPatience returns how long an engine may take to make or map an outbox. Drivers take milliseconds, and about a second
// with IMEX. After that a part takes another path. If it has none, a paused engine gets nearly all of Answer.
// The time that a Map waits behind others does not count.
func (l *Limits) mapPatience(only bool) time.Duration {
	if only {
		return l.Answer * 5 / 6
	}
	return l.Answer / 3
}

// outboxPatience returns how long a server may hold all its outbox slots until its further parts go through the host. An outbox slot of a
// healthy server is free again within milliseconds, and then saves more time than the wait has cost.
func (l *Limits) outboxPatience() time.Duration { return l.ResendFirst }

// The defaults of Limits, which match those of transfer.Limits.
const (
	// resendFirst is the pause before a part's message is repeated. It is far above a round trip, and doubles
	// up to resendMost, which limits the traffic to an engine that has stopped.
	resendFirst = 200 * time.Millisecond
	resendMost  = time.Second

	// drain is how long a revoked slot may stay open before its writer is fenced. Most close within a round trip.
	drain = 2 * time.Second
)

// patience is how long writes and sums wait for an engine to carry out orders. A kernel of the model may hold the whole GPU
// while another rank compiles, and both engines allow that for five minutes. A frozen engine is silent long before.
const patience = 5 * time.Minute

// answerWithin is how long a peer or a driver may take. Neither needs a kernel to run.
const answerWithin = 30 * time.Second

// retestFirst is how long a pair of engines uses the ring after a test write has failed, and retestMost the limit
// to which that pause grows. A failing test write may break the link for all its rooms, but an outage may be all that failed it.
// A link tries to leave TCP as often. The limit is retestDamagedMost after a damaged room, because each try may then fail a request.
const (
	retestFirst       = 10 * time.Second
	retestMost        = 16 * time.Minute
	retestDamagedMost = 24 * time.Hour
)

// interruptedFor is how long an interrupted test write counts against the next one. It covers a redial and another silence.
const interruptedFor = time.Minute

// barredPatience is how long test writes may be interrupted again and again, if their rooms have no other path. It outlasts a pause
// of the network, and ends before those rooms' bytes have stood still for 30 s, so that their cause names the test write.
const barredPatience = 20 * time.Second

// retestGrowth lets a path that always damages its rooms be tried eight times in the first day.
const retestGrowth = 4

// soundFor is how long a pair must go direct without a damaged room until its pause is back at retestFirst. The culprit may
// have been the engine, so the path is never given up. A gap between two writes counts for at most soundGapMost.
const (
	soundFor     = time.Hour
	soundGapMost = time.Minute
)

// Limits holds the limits of a Machine. Zero fields take their defaults.
type Limits struct {
	ResendFirst, ResendMost time.Duration // the pause before a message is repeated, which doubles
	Drain                   time.Duration // how long a slot's grant may stay open before its writer is fenced
	Patience                time.Duration // how long a pair of engines may land nothing because of an engine
	Answer                  time.Duration // how long a peer or a driver may take
	Standstill              time.Duration // how long a message may have no answer; at least Answer
	Retest                  time.Duration // the first pause after a failed test write
	PieceBytes              uint64        // the least mean size of a direct write's pieces
	NeedsDirect             bool          // the ring is forbidden, so a pair stays direct after a damaged room
}

func (l Limits) resolve() Limits {
	l.ResendFirst = cmp.Or(l.ResendFirst, resendFirst)
	l.ResendMost = cmp.Or(l.ResendMost, resendMost)
	l.Drain = cmp.Or(l.Drain, drain)
	l.Patience = cmp.Or(l.Patience, patience)
	l.Answer = cmp.Or(l.Answer, answerWithin)
	l.Standstill = max(l.Standstill, l.Answer)
	l.Retest = cmp.Or(l.Retest, retestFirst)
	l.PieceBytes = cmp.Or(l.PieceBytes, paths.DirectPieceBytes)
	return l
}
