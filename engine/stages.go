package engine

import (
	"cmp"
	"slices"
	"time"

	"kvferry/transfer"
)

// Times holds when a room reached each of its steps. The time is zero for a step that the room has not
// reached.
type Times struct {
	Called     time.Time     // or earlier by Queued
	Queued     time.Duration // prefill only: in the engine, before its call
	Stalled    time.Duration // prefill only: of the wait for the model, how long the engine stood idle for decode
	Placed     time.Time     // the request has its pages
	Begun      time.Time     // prefill only: the model has begun; zero if the engine does not tell
	FirstChunk time.Time     // prefill only
	Computed   time.Time     // prefill only: when the last chunk came
	roomTimes
	Ended time.Time
}

// roomTimes holds when each step of transfer.Progress was first reached.
type roomTimes struct {
	Met, Moving, Landed time.Time
	main                bool // prefill: this rank writes the decider's metadata, which makes it the Representative

	// LastChunk is when the room got its last chunk. Decode has the latest that its writers have told.
	LastChunk time.Time

	Check, Path string // decode: see transfer.Progress
}

func (t *roomTimes) note(now time.Time, p transfer.Progress) {
	first := func(at *time.Time, reached bool) {
		if reached && at.IsZero() {
			*at = now
		}
	}
	first(&t.Met, p.Met)
	first(&t.Moving, p.Moving)
	first(&t.Landed, p.Landed)
	t.main, t.Check, t.Path = t.main || p.Main, p.Check, p.Path
}

// reportedMost limits a time that another process reports. No room lasts longer.
const reportedMost = 24 * time.Hour

// Reported converts the microseconds of a message, which may be missing.
func Reported(microseconds *uint64) *time.Duration {
	if microseconds == nil {
		return nil
	}
	return new(time.Duration(min(*microseconds, uint64(reportedMost.Microseconds()))) * time.Microsecond)
}

// Microseconds is the inverse of Reported.
func Microseconds(d *time.Duration) *uint64 {
	if d == nil {
		return nil
	}
	return new(uint64(max(0, d.Microseconds())))
}

// Stage is a part of a room's time, named after what the room waited for. Stages follow the critical path: sending one chunk
// while the next is computed counts as computing.
type Stage uint8

// The stages. Report.Order has their order.
const (
	StageQueue     Stage = iota // for pages, or at prefill for the model to begin
	StageCompute                // for prefill's last chunk
	StagePeer                   // for the other side to open the room, or for decode to fetch earlier caches
	StageFirstByte              // decode only: for prefill's first write, unless it has computed all
	StageTransfer               // for all data of this engine to land
	StageCommit                 // for the outcome
	Stages                      // the number of stages
)

var stageNames = [Stages]string{"queue", "compute", "peer", "first_byte", "transfer", "commit"}

func (s Stage) String() string { return stageNames[s] }

var (
	atDecode      = []Stage{StageQueue, StagePeer, StageFirstByte, StageCompute, StageTransfer, StageCommit}
	grantToQueue  = []Stage{StagePeer, StageQueue, StageCompute, StageTransfer, StageCommit}
	grantToModel  = []Stage{StageQueue, StagePeer, StageCompute, StageTransfer, StageCommit}
	computesAhead = []Stage{StageQueue, StageCompute, StagePeer, StageTransfer, StageCommit}
)

// Has reports whether this side of a room has a stage.
func (r *Report) Has(s Stage) bool { return s != StageFirstByte || !r.Prefill }

// Order returns the stages of this side in the order of time. Some engines wait for decode's grant before they queue a
// request, and others compute it first. If an engine does not tell when its model began, its first chunk decides.
func (r *Report) Order() []Stage {
	switch begun := cmp.Or(r.Begun, r.FirstChunk); {
	case !r.Prefill:
		return atDecode
	case r.Queued > 0, !begun.IsZero() && (r.Met.IsZero() || r.Met.After(begun)):
		return computesAhead
	case r.Begun.IsZero():
		return grantToModel
	}
	return grantToQueue
}

// ends returns when each stage but the last ended.
func (r *Report) ends() (at [Stages]time.Time) {
	at[StageQueue], at[StagePeer], at[StageCompute], at[StageTransfer] = cmp.Or(r.Begun, r.Placed), r.Met, r.Computed, r.Landed
	if !r.Prefill {
		at[StageFirstByte], at[StageCompute] = earliest(r.Moving, r.LastChunk), cmp.Or(r.LastChunk, r.Moving)
	}
	return at
}

// Split divides the time from the call to the result into stages, and returns the last stage that the
// room reached. If the room has no result yet, the last stage ends at the time `now`.
func (r *Report) Split(now time.Time) (took [Stages]time.Duration, last Stage) {
	whole, sum := max(cmp.Or(r.Ended, now).Sub(r.Called), 0), time.Duration(0)
	// A room that has no data to move skips some steps. Their stages take no time.
	dataDone, ends := r.Outcome.GetComplete() || !r.Landed.IsZero(), r.ends()
	for _, s := range r.Order() {
		switch end := ends[s]; {
		case s == StageCommit, end.IsZero() && dataDone:
		case end.IsZero(): // the room has not finished this stage
			took[s] = whole - sum
			return took, s
		default:
			took[s] = max(min(end.Sub(r.Called), whole)-sum, 0)
			sum += took[s]
		}
	}
	took[StageCommit] = whole - sum
	stalled := r.Stalled
	if r.Order()[0] == StagePeer { // the wait for the grant has covered that much
		stalled -= took[StagePeer]
	}
	stalled = min(max(stalled, 0), took[StageQueue])
	took[StageQueue], took[StagePeer] = took[StageQueue]-stalled, took[StagePeer]+stalled
	return took, StageCommit
}

// Through returns the stages up to the last one that Split has returned.
func (r *Report) Through(last Stage) []Stage {
	order := r.Order()
	return order[:slices.Index(order, last)+1]
}

// Summarizes reports whether this is the one report of a room whose stages say where the room's time went. Only prefill
// knows when its model began.
func (r *Report) Summarizes() bool { return r.Prefill && r.Outcome.GetComplete() && r.Representative() }

// Added returns the time that the transfer has added to a request: from when prefill had computed it and decode had pages.
func Added(took [Stages]time.Duration) time.Duration { return took[StageTransfer] + took[StageCommit] }
