// Package survey asks the nodes of a cluster about themselves and merges their answers. Nothing is sent
// while no caller asks. Concurrent callers share their queries. A node that does not
// answer in time is listed as missing.
package survey

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
)

// Node is the local node.
type Node interface {
	Local
	Witness
	Self() cluster.Member
	// Members returns all members, including Self, sorted by name.
	Members() []cluster.Member
	// Ask passes a query to Survey.Answer on a member. It returns when ctx ends at the latest.
	Ask(context.Context, cluster.Member, Query) (Answer, error)
}

var (
	// ErrUnknownNode reports that a survey is restricted to a node that is not a member.
	ErrUnknownNode = errors.New("want the name of a member of the cluster")

	errLate = errors.New("no answer in time")
)

// Survey is safe for concurrent use. Its methods that take a name restrict themselves to that node,
// unless the name is empty. Callers share results and must not change them.
type Survey struct {
	node             Node
	answers, fanOuts *semaphore.Weighted
	flights          singleflight.Group
	routes           feed[status.Routes]
	events           feed[[]result]
	dead             deaths
}

// result is a member's answer, or why there is none.
type result struct {
	member cluster.Member
	Answer
	err error
}

// New returns the Survey of a node.
func New(n Node) *Survey {
	s := &Survey{node: n, answers: semaphore.NewWeighted(answersMost), fanOuts: semaphore.NewWeighted(fanOutsMost)}
	s.routes = feed[status.Routes]{node: n, poll: s.pollRoutes, merge: updateRoutes}
	s.events = feed[[]result]{node: n, poll: s.pollEvents, merge: func(_, all []result, _ bool) []result { return all }}
	return s
}

// Node returns the report of one node.
func (s *Survey) Node(name string) (status.Node, error) {
	all, err := s.fanOut(name, Query{Kind: KindNode}, 0)
	if err != nil {
		return status.Node{}, err
	}
	return all[0].Node, all[0].err
}

// Cluster returns the members, engines and pairs.
func (s *Survey) Cluster(name string) (status.Cluster, error) {
	all, err := s.fanOut(name, Query{Kind: KindPairs, Limit: pairsMost}, pairsMost)
	c := mergeCluster(time.Now(), all, name == "")
	c.Name, c.Self = s.node.Self().Label, s.node.Self().Name
	if name == "" {
		c.Members = withHosts(append(c.Members, s.dead.recent(time.Now(), c.Members)...), c.Engines)
	}
	return c, err
}

// Rooms returns the rooms that a query selects.
func (s *Survey) Rooms(name string, q status.RoomQuery) (status.Rooms, error) {
	all, err := s.fanOut(name, Query{Kind: KindRooms, Rooms: q, Limit: q.Limit}, entriesMost)
	return mergeRooms(all, q), err
}

// Pages returns the holders of each engine's pages, at most limit for each engine.
func (s *Survey) Pages(name string, limit int) (status.Pages, error) {
	all, err := s.fanOut(name, Query{Kind: KindPages, Limit: limit}, entriesMost)
	pages := status.Pages{Pools: []status.Pool{}, Missing: missing(all)}
	for _, r := range all {
		pages.Pools = append(pages.Pools, r.Pages.Pools...)
	}
	return pages, err
}

// Events returns the most recent events, oldest first.
func (s *Survey) Events(name string, limit int) ([]status.Event, error) {
	all, err := s.fanOut(name, Query{Kind: KindEvents, Limit: limit}, entriesMost)
	return recentEvents(time.Now(), all, limit), err
}

// Routes returns the list for routers. It always asks all nodes, because readiness depends on both sides.
func (s *Survey) Routes(name string) (status.Routes, error) {
	if _, err := s.members(name); err != nil {
		return status.Routes{}, err
	}
	all, err := s.fanOut("", Query{Kind: KindRoutes, Router: true}, 0)
	return routesVia(mergeRoutes(all), name), err
}

// Deployment returns the routes and all engines. Unlike Routes, it does not tell the nodes that a router is
// reading them (see Query.Router).
func (s *Survey) Deployment() (status.Routes, []status.Engine, error) {
	all, err := s.fanOut("", Query{Kind: KindRoutes}, 0)
	return mergeRoutes(all), enginesOf(all), err
}

func (s *Survey) members(name string) ([]cluster.Member, error) {
	all := slices.DeleteFunc(slices.Clone(s.node.Members()), func(m cluster.Member) bool { return name != "" && m.Name != name })
	if len(all) == 0 {
		return nil, fmt.Errorf("node: got %q, %w", name, ErrUnknownNode)
	}
	return all, nil
}

// fanOut asks the members, each for at most its share of total entries. It takes no context, because a
// caller that gives up must not fail the others that share the fan-out.
func (s *Survey) fanOut(name string, q Query, total int) ([]result, error) {
	members, err := s.members(name)
	if err != nil {
		return nil, err
	}
	q.Limit = min(q.Limit, share(total, len(members)))
	shared, err, _ := s.flights.Do(digest(name, q), func() (any, error) {
		all, err := s.askAll(members, func(cluster.Member) Query { return q })
		return s.withOmittedPairs(all), err
	})
	return shared.([]result), err
}

// withOmittedPairs asks the nodes again whose pairs have exceeded their share, if all pairs fit together. A node
// that does not answer this time keeps its first answer.
func (s *Survey) withOmittedPairs(all []result) []result {
	limits := secondLimits(all, pairsMost)
	if len(limits) == 0 {
		return all
	}
	again, _ := s.askAll(slices.Collect(maps.Keys(limits)), func(m cluster.Member) Query { return Query{Kind: KindPairs, Limit: limits[m]} })
	for _, r := range again {
		if r.err == nil {
			all[slices.IndexFunc(all, func(first result) bool { return first.member == r.member })] = r
		}
	}
	return all
}

// secondLimits divides what the answers have left of a total among the nodes that have omitted their pairs, by their
// needs. Those are the nodes of the rarer role. It returns nothing if they need more.
func secondLimits(all []result, total int) map[cluster.Member]int {
	limits, needed := map[cluster.Member]int{}, 0
	for _, r := range all {
		total -= entriesOf(r.Node.Pairs) + len(r.Node.Links) + len(r.LostPairs)
		if r.OmittedPairs > 0 {
			limits[r.member] = min(max(r.NeededLimit, 1), pairsMost+1)
			needed += limits[r.member]
		}
	}
	if needed > total {
		return nil
	}
	for m, need := range limits {
		limits[m] = total * need / needed
	}
	return limits
}

func (s *Survey) askAll(members []cluster.Member, queryFor func(cluster.Member) Query) ([]result, error) {
	wait := waitFor(len(members))
	turn, cancel := context.WithTimeout(context.Background(), 2*wait)
	defer cancel()
	if s.fanOuts.Acquire(turn, 1) != nil {
		return nil, errors.New("this node is busy with other queries; try again")
	}
	defer s.fanOuts.Release(1)
	all, deadline := make([]result, len(members)), time.Now().Add(wait)
	var asks errgroup.Group
	asks.SetLimit(asksMost)
	for i, m := range members {
		asks.Go(func() error {
			all[i] = s.ask(context.Background(), m, queryFor(m), time.Until(deadline))
			return nil
		})
	}
	return all, asks.Wait()
}

func (s *Survey) ask(ctx context.Context, m cluster.Member, q Query, wait time.Duration) result {
	if q.Hold {
		wait += holdMost
	}
	ctx, cancel := context.WithTimeoutCause(ctx, wait, errLate)
	defer cancel()
	a, err := s.node.Ask(ctx, m, q)
	if err == nil {
		err = a.check(m.Name)
	}
	if err != nil {
		return result{member: m, err: err}
	}
	return result{member: m, Answer: a}
}
