package status

import "time"

// Values of Room.Role and Engine.Role.
const (
	Prefill = "prefill"
	Decode  = "decode"
)

// Values of Room.Outcome.
const (
	Complete = "complete"
	Failed   = "failed"
)

// Room is one engine's side of a room.
type Room struct {
	Room      uint64 `json:"room,string"` // a string, because JavaScript would round it
	Attempt   uint32 `json:"attempt"`
	Use       int    `json:"use,omitempty"`        // tells apart the requests of one answer that had the same room and attempt; 0 for the oldest
	RequestID string `json:"request_id,omitempty"` // the serving engine's ID for the request
	Node      string `json:"node"`
	Role      string `json:"role"`
	Instance  string `json:"instance"`
	Rank      string `json:"rank"`
	Peer      string `json:"peer,omitempty"` // the instance on the other side, once it is known

	Tokens uint64 `json:"tokens"`
	Prefix uint64 `json:"prefix,omitempty"` // tokens that decode already had
	Pages  int    `json:"pages"`
	Bytes  uint64 `json:"bytes"` // moved so far

	Started time.Time `json:"started"`
	Seconds float64   `json:"seconds"` // from Started to the outcome, or to now
	Stages  []Stage   `json:"stages"`  // consecutive; they add up to Seconds
	Steps   []Step    `json:"steps"`

	// Summary is set at one prefill rank of a complete room.
	Summary *Summary `json:"summary,omitempty"`
	// LatePrefill is how long decode had the request before prefill did, which precedes the parts of Summary.
	// It is set beside Summary, if decode's side is known too.
	LatePrefill float64 `json:"late_prefill_seconds,omitempty"`

	// Stage is the current stage, or the one in which the room ended.
	Stage    string `json:"stage"`
	WaitsFor string `json:"waits_for,omitempty"` // empty once the room has ended and released its pages

	Outcome string `json:"outcome,omitempty"` // empty until the room has one
	Excused bool   `json:"excused,omitempty"` // no receiver needed data from this prefill engine
	Cause   *Cause `json:"cause,omitempty"`

	Checksums string `json:"checksums,omitempty"` // at decode, once all bytes have arrived: "equal", "different" or "unchecked"
}

// End returns the time of the outcome, or of the report if the room is live.
func (r Room) End() time.Time { return r.Started.Add(time.Duration(r.Seconds * float64(time.Second))) }

// Summary says what a request waited for. The parts add up to Room.Seconds.
type Summary struct {
	Queue  float64 `json:"queue_seconds"`  // for its turn at prefill
	Decode float64 `json:"decode_seconds"` // for decode to have pages for it
	Model  float64 `json:"model_seconds"`  // for prefill to compute it
	Added  float64 `json:"added_seconds"`  // for the transfer, after all of those
}

// Stage is the time that a room spent in one stage. engine.Stage lists the names.
type Stage struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
}

// Step is one moment in the life of a room.
type Step struct {
	Seconds float64 `json:"seconds"` // since Room.Started
	Text    string  `json:"text"`
}

// Cause explains why a room failed.
type Cause struct {
	Kind   string `json:"kind"`           // the name of a messages.CauseKind, for example "peer-lost"
	Class  string `json:"class"`          // where to look; engine.Report.Class lists the values
	Code   string `json:"code,omitempty"` // tells causes of one kind apart, for example "used-before"; most have none
	Text   string `json:"text"`
	Origin string `json:"origin,omitempty"` // the engine or node that noticed the failure
}

// RoomQuery selects rooms.
type RoomQuery struct {
	Live   bool   `json:"live"`         // rooms that are open, or hold pages that the caller cannot free yet; oldest first
	Ended  bool   `json:"ended"`        // recently ended rooms, newest first
	Failed bool   `json:"failed"`       // like Ended, but only failures
	ID     string `json:"id,omitempty"` // ROOM, ROOM.ATTEMPT, or a request ID, of which only the closest matches count; empty matches all
	Limit  int    `json:"limit"`        // applies to live and ended rooms separately
}

// Rooms answers a RoomQuery.
type Rooms struct {
	Rooms   []Room    `json:"rooms"`
	Omitted int       `json:"omitted,omitempty"` // live rooms beyond the limit
	Similar bool      `json:"similar,omitempty"` // no room has the query's ID, which is only a part of these rooms' request IDs
	Missing []Missing `json:"missing,omitempty"`
	// Hidden is set if the client may not read what requests and engines have written. It says so, and how to see that.
	Hidden string `json:"hidden,omitempty"`
}

// Missing names a node that did not answer, so that a partial answer is not mistaken for a complete one.
type Missing struct {
	Node string `json:"node"`
	Why  string `json:"why"`

	OnlyPairs bool `json:"only_pairs,omitempty"` // the node has answered, but the pairs are too many to list its own
}

// Pages lists the holders of each engine's pages.
type Pages struct {
	Pools   []Pool    `json:"pools"`
	Missing []Missing `json:"missing,omitempty"`
	Hidden  string    `json:"hidden,omitempty"` // see Rooms
}

// Pool is the pages of one engine.
type Pool struct {
	Node     string `json:"node"`
	Role     string `json:"role"`
	Instance string `json:"instance"`
	Rank     string `json:"rank"`
	Load
	Holders []Holder `json:"holders"` // oldest first
	Omitted int      `json:"omitted,omitempty"`
}

// Holder is one request that keeps pages from being reused.
type Holder struct {
	Room      uint64    `json:"room,string"` // 0 for a room from before the engine last attached
	Attempt   uint32    `json:"attempt"`
	RequestID string    `json:"request_id,omitempty"`
	Peer      string    `json:"peer,omitempty"`
	By        string    `json:"by"` // "room", "caller" or "quarantine"
	Pages     int       `json:"pages"`
	Numbers   string    `json:"numbers"` // for example "0-15,32"; long lists are cut
	Since     time.Time `json:"since"`
	Seconds   float64   `json:"seconds"`
	Why       string    `json:"why"`
}
