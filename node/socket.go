package node

import (
	"context"
	"os"

	"kvferry/actors"
	"kvferry/actors/decode"
	"kvferry/actors/prefill"
	decide "kvferry/internal/engine"
	"kvferry/internal/socket"
	"kvferry/kv"
	"kvferry/messages"
)

// listenEngines opens the engine socket, if the node has one.
func (n *Node) listenEngines() error {
	if n.config.EngineSocket == "" {
		return nil
	}
	s, err := socket.Listen(n.config.EngineSocket, host{n}, n.env.Log)
	if err != nil {
		return err
	}
	n.sockets.Store(s)
	return nil
}

// sharing tells engines of other processes whose processes may copy into their memory: they may
// outlive this node.
type sharing struct{ n *Node }

func (s sharing) Share(peer string, process *os.File) error {
	if s := s.n.sockets.Load(); s != nil {
		return s.Share(peer, process)
	}
	return nil
}

// host attaches engines of other processes.
type host struct{ n *Node }

var _ socket.Host = host{}

// Node is the node's name and incarnation.
func (h host) Node() messages.Node { return h.n.self }

// Attach attaches an engine that names its own pages.
func (h host) Attach(ctx context.Context, a *socket.Attachment, tell func(decide.Word)) (socket.Engine, error) {
	layout := *a.Layout
	facts := make([]kv.Fact, len(a.Facts))
	for i, f := range a.Facts {
		facts[i] = kv.Fact(f)
	}
	layout.Model.Facts = decide.Facts(facts, a.ValueBytes, a.Hashes)
	props := prefill.New
	if a.Role == messages.Role_ROLE_DECODE {
		props = decode.New
	}
	quiet := make(chan struct{})
	config := EngineConfig{Instance: a.Instance, Rank: a.Rank, Layout: &layout, Memory: a.Memory}
	e, err := h.n.spawnAndAttach(ctx, config, props, &outside{
		own: actors.Own{
			Naming:    decide.Naming{ValueBytes: a.ValueBytes, Hashes: a.Hashes, Offers: a.Offers, Layers: layers(&layout, a.Rank), Held: a.Held},
			Addresses: a.Addresses, Tell: tell,
		},
		quiet: func() { close(quiet) },
	})
	if err != nil {
		return nil, err
	}
	go func() {
		select {
		case <-e.gone: // by Detach, which has ended the connection, or because its actor failed
			tell(decide.Broken{Why: "the node has detached the engine: its log says why"})
		case <-h.n.done:
		}
	}()
	return &attached{e, quiet}, nil
}

// layers returns the number behind the last layer that a rank has.
func layers(layout *kv.Instance, rank kv.Rank) (n int) {
	for i := range layout.Engines {
		for k := range layout.Engines[i].Shards {
			for _, l := range layout.Engines[i].Shards[k].Layers {
				if layout.Engines[i].Rank == rank {
					n = max(n, l.Layer+1)
				}
			}
		}
	}
	return n
}

// outside is what an engine of another process has beyond the others.
type outside struct {
	own   actors.Own
	quiet func() // called once, when nothing can touch its memory any more
}

// attached is an engine of another process.
type attached struct {
	*engine
	quiet chan struct{} // closed when nothing can touch its memory any more
}

// ID is its name on the wire.
func (a *attached) ID() messages.Engine { return a.id }

// Say hands a call on to the engine's actor.
func (a *attached) Say(call decide.Call) {
	a.node.env.System.Root.Send(a.pid, call)
}

// Detach ends the engine's rooms.
func (a *attached) Detach(reason string, quiet func()) {
	a.node.env.System.Root.Send(a.node.engines, &actors.StopEngine{Engine: a.id, Done: func(int) {}})
	go func() {
		<-a.quiet
		quiet()
	}()
}
