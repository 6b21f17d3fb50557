package agent

import (
	"context"
	"fmt"
	"time"

	"kvferry/cluster"
	"kvferry/cmd/lab/named"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
)

// Host is the node that Serve drives. Tests substitute a fake.
type Host interface {
	GossipAddress() string
	HTTPAddress() string
	Members() []cluster.Member
	WaitPaired(ctx context.Context, prefill, decode string) error
	Attach(ctx context.Context, role string, c node.EngineConfig, ring named.Ring) (*Engine, error)
	Done() <-chan struct{}
	Err() error
}

// meetEvery is how often Meet counts the members. It is long, so that a hundred waiting nodes cost little.
const meetEvery = 100 * time.Millisecond

// awaitMembers waits until the node knows exactly `want` members, including itself.
func awaitMembers(ctx context.Context, host Host, want int) error {
	for got := len(host.Members()); got != want; got = len(host.Members()) {
		select {
		case <-time.After(meetEvery):
		case <-ctx.Done():
			return fmt.Errorf("got %d members, want %d: %w", got, want, context.Cause(ctx))
		}
	}
	return nil
}

// Engine is an attached engine of either role.
type Engine struct {
	Open   Opener
	Detach func(context.Context) error
}

// Opener opens one side of a room. At a prefill engine it ignores the fields of q that only
// decode needs, and the returned Room also has the chunk methods of node.Send.
type Opener func(ctx context.Context, q node.ReceiveRequest) (Room, error)

// Room has the methods that node.Send and node.Receive share.
type Room interface {
	Place() kv.Placement
	Abort(reason string)
	Wait(ctx context.Context) (node.Result, error)
	Free()
}

type (
	chunker      interface{ Chunk(to uint64) }
	layerChunker interface{ ChunkLayers(to uint64, layers int) }
)

// NodeHost adapts a real node to Host.
type NodeHost struct{ *node.Node }

// Attach attaches an engine of the given role. The ring is only for an engine with OwnPages, and may be zero.
func (n NodeHost) Attach(ctx context.Context, role string, c node.EngineConfig, ring named.Ring) (*Engine, error) {
	if c.OwnPages != nil {
		roles := map[string]messages.Role{Prefill: messages.Role_ROLE_PREFILL, Decode: messages.Role_ROLE_DECODE}
		e, err := named.Attach(ctx, n.Node, roles[role], c, ring)
		if err != nil {
			return nil, err
		}
		return &Engine{func(ctx context.Context, q node.ReceiveRequest) (Room, error) { return e.Open(ctx, q) }, e.Detach}, nil
	}
	if role == Decode {
		d, err := n.AttachDecode(ctx, c)
		if err != nil {
			return nil, err
		}
		open := func(ctx context.Context, q node.ReceiveRequest) (Room, error) { return d.Receive(ctx, q) }
		return &Engine{open, d.Detach}, nil
	}
	p, err := n.AttachPrefill(ctx, c)
	if err != nil {
		return nil, err
	}
	open := func(ctx context.Context, q node.ReceiveRequest) (Room, error) {
		return p.Open(ctx, node.SendRequest{Room: q.Room, Attempt: q.Attempt, Tokens: q.Length, Wait: q.Wait})
	}
	return &Engine{open, p.Detach}, nil
}
