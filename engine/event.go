package engine

import (
	"time"

	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// Event is the input of a step: a caller's call, a type of this file, or one of PairUp, PairDown,
// EngineLost, Seen, SilentEngines, LinkSuspect and LinkLost of package pairing. Most events are pointers, because
// actors send their messages by pointer and use the messages directly as events. The Call types, the empty
// structs and transfer.MetaRead are passed by value.
type Event any

// Events from the peer actors and the registry.
type (
	// FromPeer is a message from a node.
	FromPeer struct {
		Node messages.Node
		Body any
	}
	// LinkUp reports that a generation is up. Both sides have fenced all lower generations.
	LinkUp struct {
		Node        messages.Node
		Address     string
		Provider    string
		Generation  rdma.Generation
		WhyIndirect string // for the registry; see pairing.Up
		Blameless   bool   // see pairing.Up
	}
	// LinkDown reports that a generation has ended. Another generation may follow.
	LinkDown struct {
		Node       messages.Node
		Generation rdma.Generation
		Cause      *messages.Cause
	}
	// LinkUnused reports that a link is about to go idle. UseLink prevents that.
	LinkUnused struct{ Node messages.Node }

	// LinkFenced reports that this node has fenced a generation; see pairing.FencedHere.
	LinkFenced struct {
		Node       messages.Node
		Generation rdma.Generation
		Open       []rdma.OpenGrant
		Others     bool
	}
	// WritesLand reports periodically that writes to a node make progress.
	WritesLand struct{ Node messages.Node }
	// PairWaiting makes new rooms of a pair wait until PairUp or PairDown. Open rooms continue,
	// and prefill still serves grants.
	PairWaiting struct{ Prefill, Decode, Why string }
	// PairUnfit reports that two instances are incompatible. A nil Cause withdraws the report.
	PairUnfit struct {
		Prefill, Decode string
		Cause           *messages.Cause
		Found           *pairing.PairUnfit // the detailed reasons; may be nil
	}
)

// Events from the transport. They go to the Room while the Room runs, and to the Machine after the Room
// has stopped.
type (
	// WriteDone reports the outcome of a write.
	WriteDone struct {
		Room       messages.RoomID
		Write      rdma.WriteID
		Generation rdma.Generation
		Outcome    rdma.Outcome
		Err        error
		Bytes      uint64
		Arrivals   []rdma.Arrival

		Path, Provider string // of a write that has landed
	}
	// Summed answers a ring.Sum.
	Summed = ring.Summed
	// Unscattered may follow WriteDone.
	Unscattered = ring.Unscattered
	// WriteNotTaken reports that a write was not started: there is no session, or the write's copies are malformed.
	WriteNotTaken struct {
		Room  messages.RoomID
		Write rdma.WriteID
		Err   error
	}
	// GrantInstalled reports that a grant is in force, or why the grant could not be installed.
	GrantInstalled struct {
		Room  messages.RoomID
		Grant rdma.GrantID
		Err   error
	}
	// GrantArrived reports bytes that arrived under a grant.
	GrantArrived struct {
		Room       messages.RoomID
		Grant      rdma.GrantID
		Generation rdma.Generation
		Arrival    rdma.Arrival
		Bytes      uint64
	}
	// GrantRevoked answers a revoke. If the grant stays open, a second GrantRevoked follows when the grant
	// closes.
	GrantRevoked struct {
		Room    messages.RoomID
		Grant   rdma.GrantID
		Closed  bool
		Session uint64 // the number of the current generation with the writer; 0 if no generation is current
	}
)

// Events about the engine itself and its rooms.
type (
	// RoomQuiesced reports that a room has no write in flight. The event always goes to the Machine, because
	// the Machine needs the event if the room has crashed.
	RoomQuiesced struct {
		Room    messages.RoomID
		Tag     rdma.Tag
		Unknown []rdma.Generation // generations on which a write had an unknown outcome
	}
	// RoomEffects carries, in order, the effects that the engine must handle after one step of a room.
	RoomEffects struct {
		Room    messages.RoomID
		Effects []transfer.Effect

		bytes, copies   uint64 // see Room
		elected         bool
		times           roomTimes
		payload         uint64
		peerTraceparent string
	}
	// RoomExited hands a Room back after its actor has stopped or crashed. RoomExited must follow all
	// RoomEffects of that room.
	RoomExited struct{ Room *Room }
	// Attached reports that the engine is in the roster, the list of its instance's engines. A pooled
	// engine refuses requests until it receives this event.
	Attached struct{}
	// Draining makes the engine refuse new requests.
	Draining struct{}
	// AbortAll ends a drain by aborting every request and room. Aborted receives the number of requests and
	// rooms that were aborted. A room that has voted may still complete.
	AbortAll struct {
		Why     string
		Aborted func(int)
	}
	// StallLimits replaces Limits.StallAfter, Limits.SilenceTimeout and Limits.StalledShare. The new limits also apply to
	// requests that are already open.
	StallLimits struct {
		After, Silence time.Duration
		Share          int
	}
	// Stopped ends all requests. It is the last event, and no room runs any more.
	Stopped struct{}
	// Tick is due at a machine's Deadline.
	Tick struct{}
)
