package preflight

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/asynkron/protoactor-go/actor"
	"golang.org/x/sync/semaphore"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// scratch is the registered memory of one side of a data check. The transport treats it like an engine, and
// sends its answers to owner.
type scratch struct {
	node    *Checker
	slots   *semaphore.Weighted
	memory  *rdma.Memory
	regions []*messages.Region
	owner   *actor.PID

	mu    sync.Mutex
	inbox []any
	wake  chan struct{}
}

// newScratch allocates, fills and registers memory for a link's provider. Unless it fails, the caller must call release.
func (c *Checker) newScratch(ctx context.Context, provider string, slots *semaphore.Weighted, p pattern, stride uint64) (*scratch, error) {
	if slots.Acquire(ctx, 1) != nil {
		return nil, errors.New("other checks still hold the node's scratch memory")
	}
	memory, err := rdma.NewMemory("preflight", p.size(stride))
	if err != nil {
		slots.Release(1)
		return nil, err
	}
	memory.SetPinned() // like a ring, or efa would send it through its socket

	_, _ = p.noise(stride).Read(memory.Bytes()) // never fails
	s := &scratch{node: c, slots: slots, memory: memory, wake: make(chan struct{}, 1)}
	s.owner = c.Env.System.Root.SpawnPrefix(actor.PropsFromFunc(s.receive), "preflight")
	s.send(&actors.RegisterMemory{Owner: s.owner, Memory: []*rdma.Memory{memory}})
	err = s.await(ctx, "scratch memory to be registered", func(m any) (bool, error) {
		registered, ok := m.(*actors.MemoryRegistered)
		if !ok {
			return false, nil
		}
		s.regions = registered.Regions
		return true, registered.Err
	})
	if err == nil && provider == paths.EFA && paths.RefusedByEFA(s.regions[0]) { // the check would pass by the socket
		err = fmt.Errorf("the NICs of %s refuse to register %d bytes each: check ulimit -l and that node's log", c.Self.Name, p.size(stride))
	}
	if err != nil {
		s.release()
		return nil, err
	}
	return s, nil
}

func (s *scratch) send(m any) { s.node.Env.System.Root.Send(s.node.Transport, m) }

func (s *scratch) receive(c actor.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inbox = append(s.inbox, c.Message())
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// await passes the transport's messages to handle until it is done or fails. It then discards the rest of the
// current batch, which cannot contain answers to the next step.
func (s *scratch) await(ctx context.Context, what string, handle func(any) (done bool, err error)) error {
	for {
		s.mu.Lock()
		batch := s.inbox
		s.inbox = nil
		s.mu.Unlock()
		for _, m := range batch {
			if done, err := handle(m); done || err != nil {
				return err
			}
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			return fmt.Errorf("gave up waiting for %s", what)
		case <-s.node.Stopped:
			return errors.New("the node has stopped")
		}
	}
}

// release ends the writes and grants, and frees the memory once no provider can touch it. Until then the slot
// stays taken, so a peer that hangs cannot make scratch memory pile up. release does not block.
func (s *scratch) release() {
	quiet := make(chan struct{})
	s.send(&actors.EndOwner{Owner: s.owner, Done: func(int) {}, Quiet: func() { close(quiet) }})
	go func() {
		select {
		case <-quiet:
		case <-s.node.Stopped:
		}
		s.node.Env.System.Root.Stop(s.owner)
		_ = s.memory.Close() // there is no remedy for a failed unmap
		s.slots.Release(1)
	}()
}
