package preflight

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvferry/actors"
	"kvferry/actors/observe"
	"kvferry/actors/observe/status"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// Request asks a node to do its part of a data check with Peer. If Target is set, the node is the sender and
// writes the pattern to Target. Otherwise the node is the receiver: it grants scratch memory, and sends Peer a
// second Request with that memory as Target.
type Request struct {
	Peer   messages.Node    `json:"peer"`
	Bytes  uint64           `json:"bytes"`
	Seed   [32]byte         `json:"seed,omitzero"`
	Target *messages.Region `json:"target,omitempty"`
}

// Moved answers a Request.
type Moved struct {
	Provider string  `json:"provider"`
	Bytes    uint64  `json:"bytes"`
	Seconds  float64 `json:"seconds"`  // from the first post until the last write had landed
	Arrivals uint64  `json:"arrivals"` // how many the receiver must count
}

// Answer carries out a Request.
func (c *Checker) Answer(ctx context.Context, r Request) (Moved, error) {
	if err := CheckBytes(r.Bytes); err != nil {
		return Moved{}, err
	}
	hold := c.Env.NextID()
	defer c.Env.System.Root.Send(c.Peer(r.Peer), &observe.ReleaseLink{ID: hold})
	provider, err := c.holdLink(ctx, r.Peer, hold)
	if err != nil {
		return Moved{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	if r.Target != nil {
		return c.write(ctx, provider, r)
	}
	moved, err := c.receive(ctx, provider, r)
	moved.Provider = provider
	if err != nil {
		return moved, fmt.Errorf("over %s: %w", provider, err)
	}
	return moved, nil
}

// holdLink holds the link to a node, waits until it is up, and returns its provider. It trusts only the state
// in the peer actor's reply to the hold. An earlier state may be stale, because a link without a hold can go idle.
func (c *Checker) holdLink(ctx context.Context, peer messages.Node, id uint64) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, linkWait)
	defer cancel()
	link, replies := status.Link{State: "absent"}, make(chan status.Link, 1)
	hold := &observe.HoldLink{ID: id, Reply: func(l status.Link) {
		select {
		case replies <- l:
		default:
		}
	}}
	for again := time.After(0); link.State != "up"; {
		select {
		case <-again:
			c.Env.System.Root.Send(c.Peer(peer), hold)
			again = time.After(linkPoll)
		case link = <-replies:
		case <-ctx.Done():
			if link.State == "idle" || link.State == "" { // the hold has begun a handshake
				link.State = "connecting"
			}
			facts := slices.DeleteFunc([]string{link.State, link.LastError, link.Why}, func(s string) bool { return s == "" })
			return "", fmt.Errorf("the link from %s to %s is %s", c.Self.Name, peer.Name, strings.Join(facts, "; "))
		}
	}
	return link.Provider, nil
}

func (c *Checker) receive(ctx context.Context, provider string, r Request) (Moved, error) {
	rand.Read(r.Seed[:]) // never fails: crypto/rand stops the program instead
	p := newPattern(r.Seed, r.Bytes)
	s, err := c.newScratch(ctx, provider, c.receiving, p, targetStride)
	if err != nil {
		return Moved{}, err
	}
	defer s.release()
	if err := s.grant(ctx, p, r.Peer); err != nil {
		return Moved{}, err
	}
	moved, err := c.Ask(ctx, r.Peer, Request{Peer: c.Self, Bytes: r.Bytes, Seed: r.Seed, Target: s.regions[0]})
	if err != nil {
		return Moved{}, fmt.Errorf("sender %s: %w", r.Peer.Name, err)
	}
	if err := s.land(ctx, p, moved.Arrivals); err != nil {
		return Moved{}, err
	}
	return moved, p.verify(s.memory.Bytes())
}

func (s *scratch) grant(ctx context.Context, p pattern, writer messages.Node) error {
	s.send(&actors.InstallGrant{Owner: s.owner, Grant: p.grant(), Writer: writer, Regions: s.regions, Ranges: p.ranges()})
	return s.await(ctx, "the grant", func(m any) (bool, error) {
		if installed, ok := m.(*actors.GrantInstalled); ok {
			return true, installed.Err
		}
		return false, nil
	})
}

// land waits for the arrivals and then closes the grant, as the receiver of a room does.
func (s *scratch) land(ctx context.Context, p pattern, arrivals uint64) error {
	err := s.await(ctx, "the data to arrive", func(m any) (bool, error) {
		if arrived, ok := m.(*actors.GrantArrived); ok {
			arrivals -= min(arrivals, arrived.Arrival.Count)
		}
		return arrivals == 0, nil
	})
	if err != nil {
		return err
	}
	s.send(&actors.RevokeGrant{Owner: s.owner, Grant: p.grant()})
	return s.await(ctx, "the grant to close", func(m any) (bool, error) {
		revoked, ok := m.(*actors.GrantRevoked)
		return ok && revoked.Closed, nil
	})
}

func (c *Checker) write(ctx context.Context, provider string, r Request) (moved Moved, err error) {
	if slices.Contains(r.Target.Keys, nil) { // the transport would crash on it
		return moved, fmt.Errorf("target: got a null among its %d keys, want none", len(r.Target.Keys))
	}
	ctx, cancel := context.WithTimeout(ctx, writeWait)
	defer cancel()
	p := newPattern(r.Seed, r.Bytes)
	s, err := c.newScratch(ctx, provider, c.sending, p, sourceStride)
	if err != nil {
		return moved, err
	}
	defer s.release()
	copies, tag, began := p.copies(), rdma.Tag(c.Env.NextID()), time.Now()
	for i := range copies {
		s.send(&actors.PostWrite{
			Owner: s.owner, Tag: tag, Node: r.Peer, Write: rdma.WriteID(i + 1), Grant: p.grant(),
			Source: s.regions, Target: []*messages.Region{r.Target}, Copies: copies[i : i+1],
		})
	}
	pending := len(copies)
	err = s.await(ctx, "the writes to land", func(m any) (bool, error) {
		switch m := m.(type) {
		case *actors.WriteNotTaken:
			return false, fmt.Errorf("a write was not posted: %w", m.Err)
		case *actors.WriteDone:
			if m.Outcome != rdma.Landed {
				return false, fmt.Errorf("a write ended as %s: %w", m.Outcome, m.Err)
			}
			for _, a := range m.Arrivals {
				moved.Arrivals += a.Count
			}
			moved.Bytes, pending = moved.Bytes+m.Bytes, pending-1
		}
		return pending == 0, nil
	})
	moved.Seconds = time.Since(began).Seconds()
	return moved, err
}
