package ring

import (
	"time"

	"kvferry/engine/sums"
	"kvferry/internal/turns"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// Event is an input of the Machine.
type Event interface{ event() }

// Events about engines.
type (
	// Attach introduces an engine that has a ring. Engines without one need no introduction.
	Attach struct {
		Engine  messages.Engine
		Memory  paths.Memory
		Prefill bool
	}
	// Lost reports that an engine of any node is gone or unreachable. It may still run, and may return.
	Lost struct{ Engine messages.Engine }
	// Mapped answers Map.
	Mapped struct {
		Engine messages.Engine
		ID     uint64
		Outbox *messages.Outbox // the one that the engine has made
		Error  string
		Code   string // of the error, if it has one
	}
	// Scratch answers NeedScratch.
	Scratch struct {
		Engine messages.Engine
		Region *messages.Region
		Err    error
	}
	// SlotRead answers Read.
	SlotRead struct {
		Grant rdma.GrantID
		Bytes []byte
	}
	// Detach ends the writes, grants and orders of any engine.
	Detach struct{ Engine messages.Engine }
	// Done reports that an engine has carried out orders, or has failed to.
	Done struct {
		Engine messages.Engine
		Orders []uint64
		Error  string
		Sums   []sums.Answer
	}
)

// Events from rooms.
type (
	// Post starts a write between two engines, at least one of which has a ring. The session with Node must be
	// up. Written or Pass answers it.
	Post struct {
		From, To       messages.Engine
		Node           messages.Node
		Room           messages.RoomID
		Tag            rdma.Tag
		Write          rdma.WriteID
		Grant          rdma.GrantID
		Source, Target paths.Memory
		Copies         []kv.Copy
		Resolved       paths.Resolved[rdma.Copy] // only handed on, in Pass
		Priority       turns.Priority
	}
	// Quiesce ends the writes of a room. Those with a part at the provider end when that part does, and the
	// others at once. So the provider's own quiesce of the tag covers them all. It also withdraws the room's sums.
	Quiesce struct{ Tag rdma.Tag }
	// Install puts a room's grant in force at an engine that has a ring, or may get a test write.
	Install struct {
		From, To messages.Engine
		Node     messages.Node // of From
		Room     messages.RoomID
		Grant    rdma.GrantID
		Ranges   []kv.Range
	}
	// Revoke closes a room's grant at once: no more orders are given under it.
	Revoke struct{ Grant rdma.GrantID }
	// Sum has rows of any engine summed. Summed answers it, unless the Quiesce of its tag or the Revoke of its grant comes first.
	Sum sums.Request
	// Damaged reports that the sums of a grant differ, and that the pair must leave the direct path, or its outbox.
	Damaged struct {
		From, To messages.Engine
		Node     messages.Node // of From
		Grant    rdma.GrantID
		Since    time.Duration // the room's first byte
		Outbox   bool
	}
)

// Events from links and providers.
type (
	// Connect reports a new generation with a node. The previous one is fenced.
	Connect struct {
		Node       messages.Node
		Generation rdma.Generation
		Provider   string
	}
	// Down reports that the generation with a node takes no more writes.
	Down struct {
		Node        messages.Node
		Interrupted bool // it has not broken: it is being fenced, or was silent
	}
	// Fenced reports that the generation with a node is fenced.
	Fenced struct{ Node messages.Node }
	// Received is a message from a node.
	Received struct {
		Node    messages.Node
		Message *messages.Ring
	}
	// Moved answers Move.
	Moved struct {
		Part     uint64
		Outcome  rdma.Outcome
		Err      error
		Arrivals []rdma.Arrival
	}
	// Unreached returns a write of a Pass, which the provider has refused with rdma.ErrDeviceMemory. It must not
	// follow the Quiesce of its tag or the Detach of its engine. Written answers it.
	Unreached struct {
		Post     Post
		Err      error
		Arrivals []rdma.Arrival // of the pieces that have landed
	}
	// SlotArrived reports bytes that the provider has placed in a slot.
	SlotArrived struct {
		Grant rdma.GrantID
		rdma.Arrival
		Bytes uint64
	}
	// SlotClosed reports that no more bytes can land under a slot's grant. Err is set if the grant could not be
	// installed.
	SlotClosed struct {
		Grant rdma.GrantID
		Err   error
	}
	// Tick reports that the Deadline has passed.
	Tick struct{}
)

func (Attach) event()      {}
func (Lost) event()        {}
func (Mapped) event()      {}
func (Scratch) event()     {}
func (SlotRead) event()    {}
func (Detach) event()      {}
func (Done) event()        {}
func (Post) event()        {}
func (Quiesce) event()     {}
func (Install) event()     {}
func (Revoke) event()      {}
func (Sum) event()         {}
func (Damaged) event()     {}
func (Connect) event()     {}
func (Down) event()        {}
func (Fenced) event()      {}
func (Received) event()    {}
func (Unreached) event()   {}
func (Moved) event()       {}
func (SlotArrived) event() {}
func (SlotClosed) event()  {}
func (Tick) event()        {}
