// Package agent runs a node with one simulated engine as a child process. The demo, the
// benchmarks and the process tests all start their nodes through it.
//
// The child is "kvferry run --drive", which calls [Serve]. The parent holds a [Node]. It writes
// a [Command] per line of JSON to the child's standard input, and reads an [Event] per line from
// its standard output. The child stops when its input ends, so it does not outlive its parent.
//
// The protocol is no promise to users. But some tests start the last release as a child, which refuses unknown fields.
// So a new field of a Command is omitted while it is empty.
package agent

import (
	"time"

	"kvferry/cmd/lab/pattern"
	"kvferry/kv"
	"kvferry/messages"
)

// Op is the operation of a Command. An Event carries the Op of the command that it answers.
type Op string

// The operations.
const (
	Attach Op = "attach" // allocate the engine's memory and attach the engine
	Meet   Op = "meet"   // wait until the node's member count equals Command.Members; needs no engine
	Pair   Op = "pair"   // wait until the engine's instance is paired with all Peers
	Open   Op = "open"   // run this engine's side of a room; answered when the room ends
	Abort  Op = "abort"  // abort a room; not answered, but the room's Open command is still answered
	Stat   Op = "stat"   // report the resources in use, and check decode's memory for writes outside of rooms
	Freeze Op = "freeze" // stop the process as SIGSTOP does, within its next copy into or from an outbox; answered after SIGCONT
	Stop   Op = "stop"   // abort all rooms, detach, check the memory as Stat does, and exit

	RunLoop Op = "loop"     // run a Loop; a prefill engine answers only after EndLoop
	EndLoop Op = "end-loop" // end a prefill engine's loop; Command.Room is the first room number that decode did not use
	Echo    Op = "echo"     // measure the round trips to another node's Probe
	Usage   Op = "usage"    // report the CPU time of the process

	Ready     Op = "ready"     // event only: the node has started
	Submitted Op = "submitted" // event only: see Command.ReportSubmitted
	Failed    Op = "failed"    // event only: a command or the node failed, and the process exits
)

// The roles of an engine.
const (
	Prefill = "prefill"
	Decode  = "decode"
)

// Command is a request from the parent to a node.
type Command struct {
	Op Op
	// Wait is the time-out of the command. For Open, it is how long the room may wait for
	// pages and for the other side.
	Wait time.Duration

	Engine  EngineSpec `json:",omitzero"` // Attach
	Members int        // Meet
	Peers   []string   // Pair: instances of the other role
	Load    Load       `json:",omitzero"` // RunLoop, Echo
	EchoTo  string     // Echo: the other node's Event.Remoting

	// Open and Abort
	Room      uint64
	Attempt   uint32
	Prefill   string // the prefill instance
	PrefillDP int
	Prefix    uint64 // tokens that decode already has
	Tokens    uint64
	Chunk     uint64        // tokens per chunk; 0 means ChunkTokens
	Flip      *pattern.Byte // a byte that prefill corrupts before it sends
	Reason    string        // why the room is aborted

	// ReportSubmitted makes prefill send a Submitted event when it has no more chunks to submit.
	ReportSubmitted bool
}

func (c *Command) id() messages.RoomID { return messages.RoomID{Room: c.Room, Attempt: c.Attempt} }

// EngineSpec describes the engine of a node.
type EngineSpec struct {
	Role       string // Prefill or Decode
	Instance   string
	Rank       kv.Rank
	Deployment *kv.Deployment
	Pages      uint32 // per tensor
	OwnPages   bool   // the engine allocates its pages and names them to the node, as SGLang and vLLM do
	Ring       bool   // as OwnPages, and the engine copies its cache through a ring, as on a GPU

	// Each of these gives an engine with a Ring outboxes: on its GPU, and in host memory.
	Links      *messages.GpuLinks
	HostOutbox bool `json:",omitempty"`

	// LoopRooms, if set, makes this a benchmark engine with at most that many open rooms. Such an
	// engine accepts RunLoop and rejects Open. Its memory is not filled with canaries (see
	// pattern.Guard).
	LoopRooms int
	Scatter   bool // occupy every second page, so that no room gets adjacent pages
}

// Event is a message from a node to its parent.
type Event struct {
	Op       Op
	Error    string      // Failed
	Gossip   string      // Ready: the node's gossip address
	HTTP     string      // Ready: the node's HTTP address, if it has one
	Remoting string      // Ready: the address of the node's Probe, if it has one
	Measured Measurement `json:",omitzero"` // RunLoop, Echo, Usage

	// Wrong reports wrong bytes: in the room for Open, and outside of all rooms for Stat and
	// Stop. Stat checks the memory only if no room is open. For Freeze, it reports a twin that has changed meanwhile.
	Wrong pattern.Damage

	// Open
	Room    uint64
	Attempt uint32
	OK      bool   // the transfer completed; Wrong may still be set
	Kind    string // the kind of failure; empty if the engine reported no outcome
	Reason  string
	Bytes   uint64
	Copies  uint64
	// FirstSend is when prefill submitted the first chunk, and Done is when decode completed
	// the room. Both use the host's monotonic clock. 0 means never.
	FirstSend, Done time.Duration

	// Stat
	Goroutines int
	Heap       uint64 // bytes in use after a garbage collection
	Members    int
	OpenRooms  int
}

// Failure implements Reply.
func (e Event) Failure() string { return e.Error }
