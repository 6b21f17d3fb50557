package engine

import (
	"fmt"
	"time"

	"kvferry/kv"
	"kvferry/messages"
)

// Handle identifies one caller's request. A handle is never reused, so a late call cannot affect another
// request with the same room ID.
type Handle uint64

// The calls of a pooled engine. Their callbacks run in the engine's actor and must not block.
type (
	// OpenSend asks a prefill engine for a room and its pages.
	OpenSend struct {
		Room   messages.RoomID
		Handle Handle
		Tokens uint64        // length of the request
		Wait   time.Duration // total time to wait for pages and for decode; 0 means Limits.Wait
		Opened func(*Opened, error)
		Ended  func(*Ended) // called once if Opened had no error
		Label  Label
	}
	// SendChunk reports that the tokens before To are computed in the layers below Layers. To report that
	// the tokens are computed in all layers, set Whole and leave Layers at 0.
	SendChunk struct {
		Room   messages.RoomID
		Handle Handle
		To     uint64
		Whole  bool
		Layers int
	}
	// OpenReceive asks a decode engine for a room and for the pages of tokens [Prefix, Length).
	OpenReceive struct {
		Room           messages.RoomID
		Handle         Handle
		Prefill        string
		PrefillDP      int
		Prefix, Length uint64
		Wait           time.Duration // Wait, Opened and Ended work as in OpenSend
		Opened         func(*Opened, error)
		Ended          func(*Ended)
		Label          Label
	}
	// AbortRoom gives up a request on either side.
	AbortRoom struct {
		Room   messages.RoomID
		Handle Handle
		Reason string
	}
	// FreePages reports that the caller no longer touches its pages. The pages return to the pool once the
	// room has released them too.
	FreePages struct {
		Room   messages.RoomID
		Handle Handle
	}
)

// Opened holds the pages of a room that was opened.
type Opened struct{ At kv.Placement }

// Ended is the result of a room.
type Ended struct {
	Outcome *messages.Outcome
	Excused bool // prefill: no receiver needed anything from this engine
	Bytes   uint64
	Copies  uint64 // prefill: number of planned copies
	Value   string // decode: the small data that came with the last chunk
}

// RefusedError explains why an engine did not open a room.
type RefusedError struct {
	Room messages.RoomID
	Kind messages.CauseKind
	Text string
	Code string // tells causes of one Kind apart; most have none
}

func (e *RefusedError) Error() string { return fmt.Sprintf("room %s: %s", e.Room, e.Text) }
