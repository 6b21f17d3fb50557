package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

// Close shuts the node down. It refuses new rooms, waits for the open rooms to end, and notifies the
// peers. Then it stops gossip, the actors and remoting. Rooms that are still open when ctx ends are
// aborted, and the peers then see a crash. To avoid that, call Drain first or set Config.DrainTimeout.
//
// Close always waits for the providers to stop, even after ctx has ended, so that no data moves
// after it returns. If a provider cannot ensure that, the error matches [ErrUnfenced]. The node has
// stopped even if Close returns an error. Further calls wait for the first call and return its result.
func (n *Node) Close(ctx context.Context) error {
	isFirst := n.closing.CompareAndSwap(false, true)
	if isFirst {
		n.closed = n.close(ctx)
		close(n.hasClosed)
	}
	<-n.hasClosed // virtual time would stand still during a wait for a sync.Once
	return n.closed
}

func (n *Node) close(ctx context.Context) error {
	var errs []error
	if n.Err() == nil {
		errs = append(errs, n.drain(ctx))
		n.awaitEndingsHeard(ctx)
		errs = append(errs, n.leavePeers(ctx))
	}
	errs = append(errs, n.release(ctx))
	n.end.Do(func() {
		n.err = ErrStopped
		close(n.done)
	})
	n.config.Log.Info("node stopped", zap.Stringer("member", n.self))
	return errors.Join(errs...)
}

// drain waits for the open rooms. It uses Drain and its time limit if a drain has already begun or
// Config.DrainTimeout is set. Otherwise only ctx limits the wait.
func (n *Node) drain(ctx context.Context) error {
	if n.departure.begun.Load() || n.limits.Load().drainTimeout > 0 {
		return n.Drain(ctx)
	}
	n.announceDrain()
	delay := n.drainDelay()
	if deadline, ok := ctx.Deadline(); ok {
		delay = min(delay, time.Until(deadline)/2)
	}
	n.pause(ctx, delay)
	return n.drainEngines(ctx)
}

// leavePeers notifies the peers of the shutdown, so that they do not treat it as a crash.
func (n *Node) leavePeers(ctx context.Context) error {
	_, err := ask(ctx, n, n.peers, func(reply func(struct{})) any {
		return &actors.LeavePeers{Reason: n.whyLeaving(), Done: func() { reply(struct{}{}) }}
	})
	return err
}

// release stops the components of the node. It also works on a partly started node.
func (n *Node) release(ctx context.Context) error {
	var errs []error
	n.contacts.Close()
	if n.web != nil {
		n.web.Close()
	}
	if s := n.sockets.Load(); s != nil {
		errs = append(errs, s.Close(ctx))
	}
	if g := n.gossip.Load(); g != nil {
		if ctx.Err() == nil { // with no time left, skip Leave; other nodes then see a crash
			errs = append(errs, g.Leave(ctx))
		}
		errs = append(errs, g.Close())
	}
	if n.relay != nil {
		errs = append(errs, n.relay.Close())
	}
	if n.root != nil {
		n.stopActors()
		// Release the memory only if all providers closed cleanly. Otherwise it may still be registered.
		if errs = append(errs, n.unfenced); n.unfenced == nil {
			n.releaseClaims()
			for s := range n.storages.Range {
				n.closeStorage(s.(*storage))
			}
		}
	}
	n.disownProviders()
	if n.stopObserving != nil {
		n.stopObserving()
	}
	if n.security.stop != nil {
		n.security.stop()
	}
	if n.workers != nil {
		n.workers.Close()
	}
	if n.remote != nil {
		errs = append(errs, n.remote.Close())
	}
	return errors.Join(errs...)
}

// ErrUnfenced means that a node has stopped, but a peer may still write its engines' memory: a process
// was suspended in the middle of a copy, or an RDMA device hangs. Do not use that memory again.
var ErrUnfenced = errors.New("node: a peer may still write the engines' memory")

// watchClose returns providers that record the errors of their Close in t.unfenced.
func (t *tree) watchClose(providers []rdma.Provider) (watched []rdma.Provider) {
	for _, p := range providers {
		watched = append(watched, watchedProvider{p, t})
	}
	return watched
}

type watchedProvider struct {
	rdma.Provider
	tree *tree
}

func (p watchedProvider) Close() error {
	err := p.Provider.Close()
	if err != nil {
		p.tree.unfenced = fmt.Errorf("%w: %w", cmp.Or(p.tree.unfenced, ErrUnfenced), err)
	}
	return err
}

func (p watchedProvider) Widen(s rdma.SessionID, ranks int) bool {
	w, ok := p.Provider.(rdma.Widener)
	return ok && w.Widen(s, ranks)
}

func (p watchedProvider) Forget(peer string) {
	if f, ok := p.Provider.(reads.Forgetter); ok {
		f.Forget(peer)
	}
}

// stopNotice is the interval between warnings while Close waits for the providers. Providers stop
// within a few seconds unless a device or the kernel blocks them.
const stopNotice = 10 * time.Second

// stopActors stops the actors and waits until the transport actor has closed the providers. The wait
// has no time limit, because callers free their engines' memory as soon as Close returns.
func (n *Node) stopActors() {
	n.env.System.Root.Stop(n.root)
	notice := time.NewTicker(stopNotice)
	defer notice.Stop()
	for {
		select {
		case <-n.stopped:
			return
		case <-notice.C:
			n.config.Log.Warn("waiting for the providers to stop: engine memory must stay mapped until they do",
				zap.Stringer("member", n.self))
		}
	}
}
