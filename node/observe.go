package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/asynkron/protoactor-go/actor"

	decide "kvferry/internal/engine"
	"kvferry/internal/observe"
	"kvferry/internal/status"
)

// startObserving creates the recorder that the actors report to.
func (n *Node) startObserving() {
	recorder := observe.NewRecorder(n.config.Name, observe.LogRooms(n.env.Log))
	stream, root := n.env.System.EventStream, n.env.Names.Root()+"/"
	letters := stream.Subscribe(func(event any) {
		if letter, ok := event.(*actor.DeadLetterEvent); ok && isLost(root, letter.PID.GetId()) {
			recorder.Count(observe.DeadLetters)
		}
	})
	n.env.Recorder = recorder
	n.stopObserving = func() {
		stream.Unsubscribe(letters)
		recorder.Flush()
	}
}

// isLost reports whether a dead letter for an actor is worth counting. The actors of a host program are
// not under root. A room's actor routinely exits before the last acknowledgements reach it.
func isLost(root, actorID string) bool {
	return strings.HasPrefix(actorID, root) && !strings.Contains(actorID, "/room-")
}

// attachedEngines returns the engines whose actors run, sorted by name.
func (n *Node) attachedEngines() []*engine {
	n.serving.Lock()
	defer n.serving.Unlock()
	return slices.SortedFunc(maps.Values(n.serving.engines), func(a, b *engine) int { return strings.Compare(a.id.String(), b.id.String()) })
}

// inspect returns a snapshot of each local engine.
func (n *Node) inspect(ctx context.Context, s decide.Selection) ([]*decide.Inspection, error) {
	var all []*decide.Inspection
	for _, e := range n.attachedEngines() {
		in, err := askEngine(ctx, e, func(reply func(*decide.Inspection)) any { return &observe.Inspect{Selection: s, Reply: reply} })
		if err == nil {
			all = append(all, in)
		} else if !errors.Is(err, ErrDetached) {
			return nil, err
		}
	}
	return all, nil
}

// localStatus returns what this node reports about itself.
func (n *Node) localStatus(ctx context.Context) (status.Node, error) {
	known, err := n.Status(ctx)
	if err != nil {
		return status.Node{}, err
	}
	engines, err := n.inspect(ctx, decide.Selection{})
	if err != nil {
		return status.Node{}, err
	}
	s := n.env.Recorder.Node(n.env.Clock.Now(), known.Pairs, known.Engines, engines)
	s.Incarnation, s.Started = n.self.Incarnation, n.started
	if n.remote != nil {
		s.Counters.ForgedMessages = uint64(n.remote.Dropped())
	}
	return s, nil
}

// localRooms returns this node's sides of the rooms that a query selects. q.Limit must be positive.
func (n *Node) localRooms(ctx context.Context, q status.RoomQuery) (_ status.Rooms, err error) {
	var engines []*decide.Inspection
	if q.Live { // before the ended rooms, so that a room that ends meanwhile is in one of the lists
		if engines, err = n.inspect(ctx, observe.SelectRooms(q)); err != nil {
			return status.Rooms{}, err
		}
	}
	return observe.Rooms(n.self.Name, n.env.Clock.Now(), engines, n.env.Recorder.Ended(q), q.Limit), nil
}

// localPages returns who holds the pages of each local engine, with at most limit holders each.
func (n *Node) localPages(ctx context.Context, limit int) (status.Pages, error) {
	engines, err := n.inspect(ctx, observe.SelectHolders(limit))
	pages := status.Pages{Pools: []status.Pool{}}
	for _, in := range engines {
		pages.Pools = append(pages.Pools, observe.Pool(n.self.Name, n.env.Clock.Now(), in))
	}
	return pages, err
}
