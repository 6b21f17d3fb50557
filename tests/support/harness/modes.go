package harness

import (
	"context"
	"testing"
	"testing/synctest"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
)

// Mode says who allocates the pages of a cluster's engines.
type Mode string

// The modes.
const (
	Pooled Mode = "pooled" // KVFerry
	Named  Mode = "named"  // the engine, as in SGLang and vLLM
	Ring   Mode = "ring"   // as Named, and the engine copies its cache through a ring, as on a GPU
	Direct Mode = "direct" // as Ring, and the cache is exported to the provider
)

// Modes lists all modes.
var Modes = []Mode{Pooled, Named, Ring, Direct}

// modesOf returns all the given modes, or only the one that the case's name picks.
func modesOf(t *testing.T, modes []Mode) []Mode {
	if extent.All() {
		return modes
	}
	return []Mode{modes[extent.Pick(t, "mode", len(modes))]}
}

// TestModes is like Test, with a subtest for each Mode. f must reach its engines through the methods of Engine.
func TestModes(t *testing.T, f func(t *testing.T, w *Cluster)) {
	t.Helper()
	extent.Few(t)
	for _, mode := range modesOf(t, Modes) {
		t.Run(string(mode), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := NewCluster(t)
				w.Mode = mode
				f(t, w)
				w.Close()
			})
		})
	}
}

// Receive is the decode side of a room, in any Mode.
type Receive interface {
	Place() kv.Placement
	Abort(reason string)
	Wait(ctx context.Context) (node.Result, error)
	Free()
}

// Send is the prefill side of a room, in any Mode.
type Send interface {
	Receive
	Chunk(to uint64)
}

// Open opens the prefill side of a room.
func (e *Engine) Open(ctx context.Context, q node.SendRequest) (Send, error) {
	if e.named != nil {
		return e.named.Open(ctx, node.ReceiveRequest{Room: q.Room, Attempt: q.Attempt, Length: q.Tokens, Wait: q.Wait})
	}
	return e.Prefill.Open(ctx, q)
}

// Receive opens the decode side of a room.
func (e *Engine) Receive(ctx context.Context, q node.ReceiveRequest) (Receive, error) {
	if e.named != nil {
		return e.named.Open(ctx, q)
	}
	return e.Decode.Receive(ctx, q)
}

// attached has the methods that the engines of both roles and all modes share.
type attached interface {
	ID() node.EngineID
	Holding(context.Context) (node.Holding, error)
	Detach(context.Context) error
}

// The ring of an engine. Its slots are small, so that most rooms need several, and some pages are cut.
const (
	ringSlots     = 4
	ringSlotBytes = 48 << 10
	probeBytes    = ring.TestWriteBytes
)

// Stop makes an engine in the mode Ring or Direct leave its orders unanswered, or go on with them.
func (e *Engine) Stop(stopped bool) { e.named.Stop(stopped) }

// Alive makes an engine that is not pooled give a sign of life.
func (e *Engine) Alive() { e.named.Alive() }

// EditCalls sets named.Engine.Edit of such an engine.
func (e *Engine) EditCalls(edit func(engine.Call) engine.Call) { e.named.Edit = edit }

// Call makes a call of such an engine.
func (e *Engine) Call(c engine.Call) { e.named.Call(c) }

// Outboxes returns how many outboxes such an engine holds.
func (e *Engine) Outboxes() int { return e.named.Outboxes() }
