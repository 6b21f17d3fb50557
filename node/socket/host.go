// Package socket implements a node's engine socket. It attaches engines of other processes with their
// memory, and carries their calls and the node's notifications.
package socket

import (
	"context"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// Host is the node that owns the socket.
type Host interface {
	// Attach returns once the engine's memory is registered and the engine is announced to the cluster. An
	// actor calls notify with each notification, in order; notify must not block. An error may be a *RefusedError.
	// After an error, nothing accesses the memory.
	Attach(ctx context.Context, a *Attachment, notify func(engine.Notice)) (Engine, error)

	// Node returns the node's name and incarnation.
	Node() messages.Node

	// Gossip returns the address at which other nodes can join the node. It is known once an engine is attached.
	Gossip() string
}

// HostOf returns the Host of a *node.Node, for programs that stand in for an engine. Package node sets it.
var HostOf func(node any) Host

// Engine is an engine that a Host has attached.
type Engine interface {
	// ID returns the engine's identity in the cluster.
	ID() messages.Engine

	// Send forwards a call whose page numbers are in range. It does not block.
	Send(engine.Call)

	// End tells the cluster how the engine ends: lost, or else as planned. A planned end stays planned. heard, unless nil,
	// is called when the other nodes know. Neither blocks.
	End(lost bool, heard func())

	// Detach ends the engine's rooms, and calls quiet once when no transfer can access its memory. That takes
	// milliseconds, unless a process that may write to the memory is suspended. The memory must stay mapped
	// until quiet is called.
	Detach(reason string, quiet func())
}

// Attachment describes one rank of an engine.
type Attachment struct {
	Software string // for display
	Role     messages.Role
	Instance string
	Rank     kv.Rank
	// Layout holds the instance's model and sizes, and this rank's shards. It has no metadata rows.
	Layout *kv.Instance
	// Memory lists the regions, which the shards refer to by index. If SlotBytes is not 0, the last is the
	// engine's ring, which consists of such slots. The others are then exported, or all missing; see Ring in
	// engine.proto.
	Memory     []*rdma.Memory
	SlotBytes  uint64
	Unexported string             // why an engine with a ring has not exported its cache
	Unsummed   string             // why it does not sum its cache
	HostMemory bool               // its cache is not on a GPU
	Links      *messages.GpuLinks // nil unless it carries out engine.Map for its GPU
	HostOutbox bool               // it carries out engine.Map for host memory
	Facts      []Fact             // sorted by name
	Addresses  []string
	ValueBytes int  // size of each room's inline value
	Hashes     bool // rooms must carry a hash of their prompt
	Offers     bool // decode is notified when prefill begins a request
	Goodbye    bool // the engine announces a planned end
	BothRoles  bool // an attachment of the other role that sets this too may have the same memory
	Progress   bool // the engine wants to hear how far its memory is registered

	// Awaited is set if the engine has outlived its previous node. It lists the other nodes that may still be
	// copying into the engine's memory. The engine does not reuse the pages of its old rooms until each of
	// these nodes has exited or Server.Share has announced it again.
	Awaited []string

	// Held lists the rooms that remain from earlier attachments of this memory. They may still access their
	// pages. When such a room is quiet, the server passes engine.Freed to Engine.Send.
	Held []engine.Held

	// Moved is set by Host.Attach if an export has left its GPU; see Attached in engine.proto.
	Moved string
}

// Fact is a setting, other than the cache's shape, that must be equal on both sides.
type Fact struct{ Name, Value string }

// RefusedError lists every reason why an engine was refused.
type RefusedError struct{ Reasons []Reason }

// Reason describes one invalid field.
type Reason struct{ Field, Got, Want, Text string }

func (e *RefusedError) Error() string {
	text := ""
	for i, r := range e.Reasons {
		if i > 0 {
			text += "; "
		}
		text += r.Text
	}
	return text
}
