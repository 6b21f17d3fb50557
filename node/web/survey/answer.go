package survey

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"kvferry/actors/observe/status"
)

// Kind selects what a Query asks for.
type Kind string

// The kinds of queries.
const (
	KindNode   Kind = "node"
	KindPairs  Kind = "pairs"  // like KindNode, but Node.Links has only the broken links; Query.Limit limits the pairs
	KindRoutes Kind = "routes" // like KindNode, with only what decides readiness, and the engines' load
	KindRooms  Kind = "rooms"
	KindPages  Kind = "pages"
	KindEvents Kind = "events"
	KindForget Kind = "forget" // tells Query.Forget
)

// Query asks one node about itself.
type Query struct {
	Kind  Kind             `json:"kind"`
	Limit int              `json:"limit,omitempty"`
	Rooms status.RoomQuery `json:"rooms,omitzero"`

	Forget status.Forgotten `json:"forget,omitzero"`

	// Router marks a query that is made for a router. If a node with engines starts to drain soon after such
	// a query, it by default accepts rooms for a while longer, so that the router has time to notice.
	Router bool `json:"router,omitempty"`

	// Hold delays the answer by up to holdMost, until the node's digest differs from Digest or it has
	// events newer than After.
	Hold   bool   `json:"hold,omitempty"`
	Digest string `json:"digest,omitempty"` // of the previous answer
	After  uint64 `json:"after,omitempty"`  // the sequence number of the last known event
}

// Answer answers a Query.
type Answer struct {
	Node         status.Node          `json:"node,omitzero"`
	Routes       []status.Route       `json:"routes,omitempty"` // left out if Digest equals the query's
	Digest       string               `json:"digest,omitempty"`
	OmittedPairs int                  `json:"omitted_pairs,omitempty"`
	NeededLimit  int                  `json:"needed_limit,omitempty"` // the Query.Limit that the omitted pairs need
	Reused       []uint64             `json:"reused,omitempty"`       // a released name, which this release neither sets nor reads
	LostPairs    []status.PairTraffic `json:"lost_pairs,omitempty"`   // status.Node.LostPairs, for KindPairs
	Rooms        status.Rooms         `json:"rooms,omitzero"`
	Pages        status.Pages         `json:"pages,omitzero"`
	Events       []status.Event       `json:"events,omitempty"`
}

// Local is what a node knows about itself.
type Local interface {
	Status(context.Context) (status.Node, error)
	Rooms(context.Context, status.RoomQuery) (status.Rooms, error)
	Pages(ctx context.Context, limit int) (status.Pages, error)
	// Events returns the events after a sequence number, and a channel that is closed when there are more.
	Events(after uint64) ([]status.Event, <-chan struct{})
	// Changed returns a channel that is closed when Status or the members may have changed.
	Changed() <-chan struct{}
}

// Answer answers a query about the local node.
func (s *Survey) Answer(ctx context.Context, q Query) (Answer, error) {
	for held := time.After(holdMost); ; time.Sleep(pace) {
		a, changed, err := s.answerNow(ctx, q)
		if err != nil || !q.Hold || a.Digest != q.Digest || len(a.Events) > 0 {
			return a, err
		}
		select {
		case <-changed:
		case <-held:
			q.Hold = false
		case <-ctx.Done():
			return Answer{}, context.Cause(ctx)
		}
	}
}

// answerNow also returns a channel that is closed when the answer may be out of date.
func (s *Survey) answerNow(ctx context.Context, q Query) (a Answer, changed <-chan struct{}, err error) {
	if err := s.answers.Acquire(ctx, 1); err != nil {
		return a, nil, err
	}
	defer s.answers.Release(1)
	limit := min(max(q.Limit, 1), entriesMost)
	switch q.Kind {
	case KindNode:
		a.Node, err = s.node.Status(ctx)
	case KindPairs:
		a.Node, err = s.node.Status(ctx)
		a = withinLimit(a.Node, q.Limit)
	case KindRoutes:
		changed = s.node.Changed()
		a.Node, err = s.node.Status(ctx)
		a = readiness(a.Node, q.Digest)
	case KindRooms:
		q.Rooms.Limit = limit
		a.Rooms, err = s.node.Rooms(ctx, q.Rooms)
	case KindPages:
		a.Pages, err = s.node.Pages(ctx, limit)
	case KindEvents:
		a.Events, changed = s.node.Events(q.After)
		a.Events = lastOf(a.Events, limit)
	case KindForget:
		err = s.forget(ctx, q.Forget)
	default:
		err = fmt.Errorf("kind: got %q, which this version does not know", q.Kind)
	}
	return a, changed, err
}

// withinLimit leaves out a node's pairs if they and their links are more than limit. Of Node.Links it keeps the broken ones
// that still fit, and then the lost pairs.
func withinLimit(n status.Node, limit int) Answer {
	a := Answer{Node: n}
	a.Node.Links = slices.DeleteFunc(slices.Clone(n.Links), status.Link.Healthy)
	needed := entriesOf(n.Pairs)
	if needed > limit {
		a.Node.Pairs, a.OmittedPairs, a.NeededLimit = nil, len(n.Pairs), needed
	}
	a.Node.Links = lastOf(a.Node.Links, max(limit-needed, 0))
	a.LostPairs = lastOf(n.LostPairs, max(limit-needed-len(a.Node.Links), 0))
	return a
}

// entriesOf counts pairs and their links.
func entriesOf(pairs []status.Pair) int {
	n := len(pairs)
	for _, p := range pairs {
		n += len(p.Links)
	}
	return n
}

// readiness reduces a status to what routers need.
func readiness(n status.Node, knownDigest string) Answer {
	a := Answer{Node: status.Node{Draining: n.Draining, Engines: n.Engines, Lost: n.Lost}, Routes: routesOf(n.Pairs)}
	// Routers look up a pair's instances, so they do not get the pairs of one that has no rank left.
	a.Routes = slices.DeleteFunc(a.Routes, func(r status.Route) bool {
		return r.State == status.Lost && min(r.PrefillEngines.Have, r.DecodeEngines.Have) == 0
	})
	engines := slices.Clone(n.Engines)
	for i := range engines {
		engines[i].Load = status.Load{}
	}
	a.Digest = digest(n.Draining, engines, a.Routes)
	if a.Digest == knownDigest {
		a.Routes = nil
	}
	return a
}

func digest(values ...any) string {
	h := sha256.New()
	_ = json.NewEncoder(h).Encode(values) // the types of package status always encode
	return hex.EncodeToString(h.Sum(nil)[:8])
}

func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }
