package pairing

import (
	"fmt"

	"kvferry/internal/servername"
	"kvferry/messages"
)

// Conflict is the error for an engine incarnation that is already known with a different
// description.
type Conflict struct {
	Engine messages.Engine
	Field  string // the first field that differs, e.g. "shards[1].page_tokens"
	Got    string // the value in the new description
	Want   string // the value in the known description
}

func (e *Conflict) Error() string {
	return fmt.Sprintf("engine %s is attached already with another %s: got %s, want %s: a changed engine needs a new incarnation",
		e.Engine, e.Field, e.Got, e.Want)
}

// namesakeField marks the reason in a readiness report for a rank that two live engines claim.
const namesakeField = "namesake"

// Occupied is the error for an engine whose rank is held by another live incarnation.
type Occupied struct {
	Engine  messages.Engine
	Holder  messages.Engine
	Node    messages.Node // the holder's node
	Address string        // that node's address; empty for the local node, or if it is not known yet
}

func (e *Occupied) Error() string {
	node := e.Node.String()
	if e.Address != "" {
		node += " (" + e.Address + ")"
	}
	return fmt.Sprintf("engine %s: its place is held by %s on node %s, which is still alive: stop that engine first; %s",
		e.Engine, e.Holder, node, servername.Taken)
}

// FieldError is the error for an out-of-range value in an engine description.
type FieldError struct {
	Field string // e.g. "shards[1].layers[3].region"
	Got   string
	Want  string
}

func (e *FieldError) Error() string {
	return fmt.Sprintf("description: %s is %s, want %s", e.Field, e.Got, e.Want)
}
