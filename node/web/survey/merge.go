package survey

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
	"kvferry/messages/codes"
)

func missing(all []result) (list []status.Missing) {
	for _, r := range all {
		if r.err != nil {
			list = append(list, status.Missing{Node: r.member.Name, Why: r.err.Error()})
		} else if r.OmittedPairs > 0 {
			list = append(list, status.Missing{Node: r.member.Name, OnlyPairs: true,
				Why: fmt.Sprintf("its %d pairs are too many to list with all others; ask for this node alone, with --node", r.OmittedPairs)})
		}
	}
	return list
}

func enginesOf(all []result) []status.Engine {
	engines := []status.Engine{}
	for _, r := range all {
		engines = append(engines, r.Node.Engines...)
	}
	engines = append(engines, lostEngines(all)...)
	slices.SortStableFunc(engines, func(a, b status.Engine) int { return cmp.Compare(a.Instance, b.Instance) })
	return engines
}

// mergeCluster merges answers of KindPairs. Unless they are from the whole cluster, the pairs stay as each
// node reports them.
func mergeCluster(now time.Time, all []result, whole bool) status.Cluster {
	c := status.Cluster{Members: []status.Member{}, Engines: enginesOf(all), Pairs: []status.Pair{}, Missing: missing(all)}
	for _, r := range all {
		c.Members = append(c.Members, memberOf(now, r))
		if !whole {
			c.Pairs = append(c.Pairs, r.Node.Pairs...)
		}
	}
	if whole {
		c.Pairs = mergePairs(all)
	}
	return c
}

func memberOf(now time.Time, r result) status.Member {
	m := status.Member{Name: r.member.Name, Gossip: r.member.Gossip, State: "unreachable", Protocol: r.member.VersionMax}
	if r.err == nil {
		m.State, m.Engines, m.UptimeSeconds = "alive", len(r.Node.Engines), max(0, now.Sub(r.Node.Started).Seconds())
	}
	m.Build, m.Unjoined, m.EngineSocket = r.Node.Build, r.Node.Unjoined, r.Node.EngineSocket
	if r.Node.Draining {
		m.State = "draining"
	}
	return m
}

// sides holds the figures of a pair, summed over the nodes of each side.
type sides struct {
	prefill, decode status.Pair
	decodeAnswered  bool
	links           []status.Link
	paths           []status.Path
}

func mergePairs(all []result) []status.Pair {
	all = slices.Clone(all)
	sums := map[pairName]sides{}
	for i, r := range all {
		all[i].Routes = routesOf(r.Node.Pairs)
		for _, p := range r.countedPairs() {
			s := sums[pairName{p.Prefill, p.Decode}]
			side := &s.prefill
			if r.hosts(p.Decode) {
				side, s.decodeAnswered = &s.decode, true
			}
			addFigures(side, p)
			s.links = append(s.links, p.Links...)
			for _, path := range p.Paths {
				if !slices.Contains(s.paths, path) {
					s.paths = append(s.paths, path)
				}
			}
			sums[pairName{p.Prefill, p.Decode}] = s
		}
	}
	pairs := []status.Pair{}
	broken := brokenLinks(all)
	for _, r := range judgePairs(all, instancesOf(all)) {
		name := pairName{r.Prefill, r.Decode}
		s := sums[name]
		s.addLinks(broken[name])
		p := s.figures()
		p.Prefill, p.Decode, p.Ready, p.State, p.Why = r.Prefill, r.Decode, r.Ready, r.State, r.Why
		p.PrefillEngines, p.DecodeEngines, p.Rosters = r.PrefillEngines, r.DecodeEngines, r.Rosters
		pairs = append(pairs, p)
	}
	return pairs
}

// countedPairs returns the pairs for which a node has figures.
func (r result) countedPairs() []status.Pair {
	pairs := slices.Clip(r.Node.Pairs)
	for _, p := range r.LostPairs {
		pairs = append(pairs, status.Pair{Prefill: p.Prefill, Decode: p.Decode, Traffic: p.Traffic})
	}
	return pairs
}

// hosts reports whether a node has an engine of an instance, or has lost one of its own.
func (r result) hosts(instance string) bool {
	return slices.ContainsFunc(r.Node.Engines, func(e status.Engine) bool { return e.Instance == instance }) ||
		slices.ContainsFunc(r.Node.Lost, func(e status.Engine) bool { return e.Instance == instance && e.Node == r.member.Name })
}

// brokenLinks returns the links that do not work, by the pairs whose instances they join. A node that has given up a link
// forgets the engines behind it, so none of its own pairs lists that link.
func brokenLinks(all []result) map[pairName][]status.Link {
	onNode := map[string][]status.Instance{}
	for _, in := range instancesOf(all) {
		for _, node := range in.Nodes {
			onNode[node] = append(onNode[node], in)
		}
	}
	broken := map[pairName][]status.Link{}
	for _, r := range all {
		for _, l := range r.Node.Links {
			for _, name := range slices.Concat(pairsOf(onNode[l.Node], onNode[l.Peer]), pairsOf(onNode[l.Peer], onNode[l.Node])) {
				broken[name] = append(broken[name], l)
			}
		}
	}
	return broken
}

// addLinks adds the reports on links that s lacks.
func (s *sides) addLinks(more []status.Link) {
	for _, l := range more {
		if !slices.ContainsFunc(s.links, func(known status.Link) bool { return known.Node == l.Node && known.Peer == l.Peer }) {
			s.links = append(s.links, l)
		}
	}
}

func addFigures(sum *status.Pair, p status.Pair) {
	sum.InFlight += p.InFlight
	sum.Complete += p.Complete
	sum.Failed += p.Failed
	sum.Bytes += p.Bytes
	sum.BytesPerSecond += p.BytesPerSecond
	sum.LastFailure = later(sum.LastFailure, p.LastFailure)
}

// figures counts each room once. It uses decode's figures, because decode decides outcomes, or prefill's if
// no decode node answered. For InFlight and Failed it takes the higher of the two sides, because a room can
// be open or fail on one side alone.
//
// A node's counts begin when it starts. If decode's begin later than prefill's, Complete and Bytes are prefill's too, so that they cover the
// same period as Failed. The bytes show that: an excused rank may complete a room that fails, but only a complete room adds bytes.
func (s sides) figures() status.Pair {
	p := s.decode
	if !s.decodeAnswered {
		p = s.prefill
		p.PrefillCounts = true
	}
	if s.prefill.Complete > p.Complete && s.prefill.Bytes > p.Bytes {
		p.Complete, p.Bytes = s.prefill.Complete, s.prefill.Bytes
	}
	p.InFlight, p.Failed = max(p.InFlight, s.prefill.InFlight), max(p.Failed, s.prefill.Failed)
	p.LastFailure, p.Links = later(p.LastFailure, s.prefill.LastFailure), mergeLinks(s.links)
	p.Paths = s.paths
	return p
}

func later(a, b *status.Failure) *status.Failure {
	if a == nil || b != nil && b.Time.After(a.Time) {
		return b
	}
	return a
}

// mergeLinks lists each link once. If either side reports an unhealthy state, the merged link is unhealthy.
func mergeLinks(views []status.Link) []status.Link {
	links, index := []status.Link{}, map[[2]string]int{}
	for _, l := range views {
		i, known := index[[2]string{l.Peer, l.Node}]
		if !known {
			index[[2]string{l.Node, l.Peer}], links = len(links), append(links, l)
			continue
		}
		kept, other := links[i], l
		if insight(other) > insight(kept) {
			kept, other = other, kept
		}
		if kept.Healthy() {
			kept.State = other.State
		}
		kept.LastError = cmp.Or(kept.LastError, other.LastError)
		kept.Rails = mergeRails(kept.Rails, other.Rails)
		links[i] = kept
	}
	return links
}

// mergeRails combines a node's view of a link's rails with its peer's. Either may be nil. Each node knows
// its own ports best, and only it knows the addresses of its GPUs.
func mergeRails(own, peer *status.Rails) *status.Rails {
	if peer == nil {
		return own
	}
	merged := status.Rails{Seen: peer.Seen, Local: peer.Remote, Remote: peer.Local, Far: peer.Far}
	if own == nil {
		return &merged
	}
	merged.Seen, merged.Local, merged.Far = own.Seen, own.Local, nil
	all := slices.Concat(own.Far, peer.Far)
	named := map[[2]string]bool{}
	for _, f := range all {
		if f.GPU != "" {
			named[[2]string{f.Node, f.Port}] = true
		}
	}
	for _, f := range all {
		if f.GPU != "" || !named[[2]string{f.Node, f.Port}] {
			merged.Far = append(merged.Far, f)
		}
	}
	return &merged
}

// insight scores how well a node's view of a link explains the choice of provider.
func insight(l status.Link) int {
	return slices.Index([]string{codes.FirstChoice, codes.PeerPrefers, codes.PassedOver, codes.NoEFAThere, codes.NoEFAHere}, l.WhyCode)
}

// eventsAfter returns each member's events beyond a sequence number, oldest first.
func eventsAfter(all []result, after map[cluster.Member]uint64) []status.Event {
	events := []status.Event{}
	for _, r := range all {
		known := sort.Search(len(r.Events), func(i int) bool { return r.Events[i].Sequence > after[r.member] })
		events = append(events, r.Events[known:]...)
	}
	slices.SortStableFunc(events, func(a, b status.Event) int { return a.Time.Compare(b.Time) })
	return events
}

// recentEvents returns the last limit events, followed by a warning for each missing node.
func recentEvents(now time.Time, all []result, limit int) []status.Event {
	events := lastOf(eventsAfter(all, nil), limit)
	for _, m := range missing(all) {
		events = append(events, status.Event{Time: now, Node: m.Node, Level: "warn", Message: "the events of this node are missing", Fields: map[string]string{"why": m.Why}})
	}
	return events
}
