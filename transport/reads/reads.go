// Package reads joins the two halves of the provider efa. Package tcp has its sessions, frames and grants.
// Package efa has the cards, with which a receiver reads a frame's payload from the sender's ring.
package reads

import (
	"context"
	"errors"

	"kvferry/transport/rdma"
)

// OpaqueBytesMost bounds a greeting and a region's keys. It allows 64 bytes for each of 64 cards.
const OpaqueBytesMost = 4 << 10

// Refused is the rdma.Descriptor.Opaque of a ring that the cards have not registered.
const Refused = "refused"

// ErrStuck means that a card may still carry out a read, because it could not be cancelled.
var ErrStuck = errors.New("a card's reads cannot be cancelled")

// ErrStatus matches the error of a read that a card has completed with a status other than success.
var ErrStatus = errors.New("has failed with status")

// Cards are the cards of one node. All methods in this package may be called concurrently.
type Cards interface {
	// Greeting returns what a peer needs for Meet. It is constant.
	Greeting() []byte

	// Meet checks a peer's greeting. It calls no card.
	Meet(greeting []byte) (Peer, error)

	// Register lets peers read a ring, and lets this node read into it. It returns nil for other memory, and if the cards refuse.
	Register(m *rdma.Memory) Region

	// Close releases the cards, with all remaining peers and regions. No other call may be running. A later Close of a
	// peer or a region does nothing.
	Close() error
}

// Region is registered memory.
type Region interface {
	// Keys returns what a peer needs for Read: the address, and a key for each card that is near. It is constant.
	Keys() []byte

	Close() error
}

// Peer is the cards of another node. Peers with equal cards share their address handles, which last until all of them are closed.
type Peer interface {
	// Prepare makes the missing address handles, and whatever else Prove would wait for. It keeps what it has made when ctx ends.
	Prepare(ctx context.Context) error

	// Prove reads a few known bytes of the peer. Both sides must have finished Prepare, because a card answers only those that it knows.
	Prove(ctx context.Context) error

	// Read copies spans from the peer's region with the given keys. If ctx ends first, the error matches ctx.Err().
	// After it has returned, no byte of it lands, unless the error matches ErrStuck.
	Read(ctx context.Context, keys []byte, to Region, spans []Span) error

	Close()
}

// Span is contiguous in both regions. From and To are offsets.
type Span struct{ From, To, Bytes uint64 }

// Forgetter is a provider that keeps something for a peer between its sessions.
type Forgetter interface {
	// Forget frees that, unless the peer has a session. It does not block.
	Forget(peer string)
}
