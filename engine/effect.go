package engine

import (
	"time"

	"kvferry/engine/ring"
	"kvferry/internal/turns"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// Effect is one thing to do after a step: a type declared in this file, *Report or *pairing.EngineSilent. A Room may also
// return *RoomEffects, transfer.ReadMeta, and ring.Sum and ring.Damaged for the transport. Effects are carried out in order. Effects that are forwarded
// as messages (ToPeer, UseLink, LinkServed, FenceLink, Deliver, Drop) are pointers.
type Effect any

// Effects for the peer actors and the transport.
type (
	// ToPeer is a message for a node, possibly the local node. The message is lost if it is sent while the
	// link is down.
	ToPeer = pairing.SendTo
	// UseLink reports that a room depends on a node, so the link must be up until the next LinkUnused.
	UseLink struct{ Node messages.Node }
	// LinkServed reports that a pair which needs the link to a node has completed a room again; see pairing.Served.
	LinkServed struct{ Node messages.Node }

	// FenceLink asks to end a generation. The zero Generation means the current generation.
	FenceLink struct {
		Node       messages.Node
		Generation rdma.Generation
		Reason     string
		Kind       pairing.FenceKind
	}
	// Post starts a write. WriteDone or WriteNotTaken answers it.
	Post struct {
		transfer.Post
		Tag      rdma.Tag
		Receiver messages.Member
		Priority turns.Priority
	}
	// Quiesce ends the writes of a room. RoomQuiesced answers it.
	Quiesce struct {
		Room messages.RoomID
		Tag  rdma.Tag
	}
	// Install puts a grant in force for the writer's node. GrantInstalled answers it.
	Install struct {
		transfer.InstallGrant
		Node   messages.Node
		Tested bool // the writer may test the direct path under it
	}
	// Revoke closes a grant as far as the provider can. GrantRevoked answers it.
	Revoke struct {
		Room  messages.RoomID
		Grant rdma.GrantID
	}
)

// SumFor takes a room's ring.Sum to the transport. Owner is the ID of the engine's actor.
type SumFor struct {
	Owner string
	ring.Sum
}

// Effects within the engine and its node.
type (
	// StartRoom hands a Room to a new actor, which calls the Room's Start method.
	StartRoom struct{ Room *Room }
	// Deliver carries events to a running Room.
	Deliver struct {
		Room   messages.RoomID
		Events []transfer.Event

		traceparent string    // the caller's traceparent; set if a grant started the room before the caller opened it
		arrival     time.Time // of the caller's request; set likewise
	}
	// StopRoom stops the actor of a closed room. RoomExited answers it.
	StopRoom struct{ Room messages.RoomID }
	// StampMeta writes the room's ID into a metadata row.
	StampMeta struct {
		Row  uint32
		Room messages.RoomID
	}
	// ClearMeta zeroes a metadata row. Prefill's rows may be shorter than decode's. Without the zeroing, old
	// bytes would remain at the end of decode's row.
	ClearMeta struct{ Row uint32 }
	// Callback runs a callback that the caller of a pooled engine supplied.
	Callback func()
	// Tell sends a notice to a naming engine.
	Tell struct{ Notice Notice }
	// Drop is an event for the node's Drops: decode has given up a request.
	Drop struct {
		Room    messages.RoomID
		From    messages.Engine
		Prefill Prefill
		Cause   *messages.Cause
		Except  []messages.Member // prefill engines that the room notifies itself
		Met     bool              // do not notify prefill engines that appear later; set if both callers opened the room and decode is draining
	}
	// Quarantined reports pages that stay blocked because their grants cannot be closed.
	Quarantined struct {
		Room   messages.RoomID
		Pages  int
		Reason string
	}
	// Ignored reports a message that was discarded. Why is one of a few fixed texts.
	Ignored struct{ Why, Detail string }
	// Replaced stops the engine because another incarnation takes its place.
	Replaced struct{ Cause *messages.Cause }
)
