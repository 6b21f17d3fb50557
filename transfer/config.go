package transfer

import (
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// SenderConfig is one room as one prefill engine knows it when it begins.
type SenderConfig struct {
	Self   messages.Engine
	Room   messages.RoomID
	Limits Limits

	// Announced: the caller of the prefill leg has opened the room. False when a
	// grant came first; Announce is then an event of its own (Open).
	Announced bool

	// Wait is how long the room may wait for the other side. 0: Limits.Wait.
	Wait time.Duration

	// Own: the engine names its own pages. Prompt is what its caller says, once it is
	// Announced, and stands in the place of Wait. Without Own only its Length is used, if set.
	Own    bool
	Prompt Prompt
}

// Prompt is what callers of engines that name their own pages say of a request. The two
// sides of a room must say the same length and hash: else nothing is written.
type Prompt struct {
	Length uint64
	Hash   string // of all that its cache depends on; "" where engines give none
	// Limit stands in the place of Limits.Wait, Stall and Grace. Prefill's begins again at
	// its last chunk. 0: there is none but those.
	Limit time.Duration
}

// ReceiverConfig is one room as one decode engine knows it when it begins.
type ReceiverConfig struct {
	Self      messages.Engine
	Room      messages.RoomID
	Limits    Limits
	Prefill   string // the instance that computes it
	PrefillDP int    // the DP rank there

	// Prefix tokens are held already; [Prefix, Length) is wanted, into At.
	Prefix, Length uint64
	At             kv.Placement

	// Wait is how long the room may wait for prefill. 0: Limits.Wait.
	Wait time.Duration

	// Own: the engine names its own pages. Hash and Limit are as in Prompt; ValueBytes is
	// how much comes by value.
	Own        bool
	Hash       string
	Limit      time.Duration
	ValueBytes int

	// NewGrantID draws the id of a grant. Chance is an argument.
	NewGrantID func() rdma.GrantID
}

// Open is the caller of the prefill leg announcing a room that a grant had
// opened before. (Sender)
type Open struct {
	Wait   time.Duration // 0: Limits.Wait
	Waited time.Duration // the part of Wait that the caller has spent waiting for pages
	Prompt Prompt        // as in SenderConfig
}

func (Open) event() {}

// Machine is what an actor drives.
type Machine interface {
	// Step takes one event at a time that never goes back, and returns what is to
	// be done, in order.
	Step(now time.Time, ev Event) []Effect

	// Deadline is when the next Tick is due; the zero time for never.
	Deadline() time.Time

	// State names the state, for people and tests.
	State() string
}
