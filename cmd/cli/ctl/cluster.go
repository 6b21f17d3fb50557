package ctl

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/actors/observe/status"
)

func membersCommand(o *options) *cobra.Command {
	return o.shows(&cobra.Command{Use: "members", Short: "List the nodes of the cluster"}, withoutPairs(clusterQuery(drawMembers)))
}

func enginesCommand(o *options) *cobra.Command {
	return o.shows(&cobra.Command{Use: "engines", Short: "List the attached engines with their load"}, withoutPairs(clusterQuery(drawEngines)))
}

func pairsCommand(o *options) *cobra.Command {
	return o.shows(&cobra.Command{Use: "pairs", Short: "List prefill-decode pairs: state, provider, path, rails and throughput"}, clusterQuery(drawPairs))
}

func clusterQuery(draw func(*screen, status.Cluster)) query {
	return func(ctx context.Context, c *client) (view, error) {
		cluster, err := get[status.Cluster](ctx, c, "cluster", nil)
		return view{json: cluster, missing: cluster.Missing, draw: func(s *screen) {
			drawUnjoined(s, cluster.Members)
			draw(s, cluster)
		}}, err
	}
}

func drawUnjoined(s *screen, members []status.Member) {
	for _, m := range members {
		if len(m.Unjoined) > 0 {
			s.hang("Not joined: ", fmt.Sprintf("node %s has met no other node yet, and still tries %s", m.Name, strings.Join(m.Unjoined, "; ")))
			s.gap()
		}
	}
}

// withoutPairs is for a command that shows no pairs, and so is complete without them.
func withoutPairs(q query) query {
	return func(ctx context.Context, c *client) (view, error) {
		v, err := q(ctx, c)
		v.missing = slices.DeleteFunc(slices.Clone(v.missing), func(m status.Missing) bool { return m.OnlyPairs })
		return v, err
	}
}

func drawMembers(s *screen, c status.Cluster) {
	t := newTable("NODE", "STATE", "GOSSIP", "ENGINES", "UPTIME", "RELEASE", "COMMIT?", "PROTOCOL?", "RDMA?", "")
	for _, m := range c.Members {
		var engines, uptime, note string
		if !m.Died.IsZero() {
			note = "since " + clock(m.Died)
		} else if m.State != "unreachable" {
			engines, uptime = fmt.Sprint(m.Engines), duration(m.UptimeSeconds)
		}
		if m.Name == c.Self {
			note = "(this node)"
		}
		t.add(m.Name, m.State, m.Gossip, engines, uptime, m.Build.Release, m.Build.Commit, protocolsOf(m), m.Build.RDMA, note)
	}
	s.table(t, "No members.")
}

func protocolsOf(m status.Member) string {
	if m.Protocol == 0 { // a node that died before this one started
		return ""
	}
	return cmp.Or(m.Build.Protocols, fmt.Sprint(m.Protocol))
}

func drawEngines(s *screen, c status.Cluster) {
	t := newTable("ENGINE", "ROLE", "STATE", "ROOMS", "QUEUED", "PAGES", "NODE", "OLDEST?", "MODEL?", "SOFTWARE?", "DETAIL")
	for _, e := range c.Engines {
		var oldest, space string
		if e.WaitsForSpace {
			space = "waits for space: it keeps KV caches that decode has not fetched"
		}
		if e.OldestSeconds > 0 {
			oldest = duration(e.OldestSeconds)
		}
		if !e.SilentSince.IsZero() {
			e.Why = "since " + clock(e.SilentSince) + ": " + e.Why
		}
		if e.State == status.Lost {
			t.add(e.Instance+"/"+e.Rank, e.Role, e.State, "", "", "", e.Node, "", e.Model, "", "since "+clock(e.LostAt)+": "+e.Why)
			continue
		}
		t.add(e.Instance+"/"+e.Rank, e.Role, e.State, e.Rooms, e.Queued, fmt.Sprintf("%d/%d", e.PagesHeld, e.PagesTotal), e.Node, oldest, e.Model,
			e.Software, joinDistinct("; ", e.Why, space, quarantined(e.Load)))
	}
	s.table(t, noEngine(c))
}

// noEngine says how to get engines. It speaks of the node that answers, or of the one that --node names.
func noEngine(c status.Cluster) string {
	use := "run it with --engine-socket PATH, and start one server with KVFERRY_ENGINE_SOCKET=PATH"
	for _, m := range c.Members {
		isMeant := m.Name == c.Self || len(c.Members) == 1
		if isMeant && m.EngineSocket != "" {
			use = "start one server with KVFERRY_ENGINE_SOCKET=" + m.EngineSocket
		}
	}
	return "No engine is attached. SGLang and vLLM start nodes of their own. To use this one, " + use +
		". To see a server's own node here, set its KVFERRY_JOIN to this node's gossip address. Between hosts, both need the same gossip key."
}

func drawPairs(s *screen, c status.Cluster) {
	if len(c.Pairs) == 0 && len(c.Missing) > 0 {
		return // the missing nodes may have some
	}
	t := newTable("PREFILL", "DECODE", "STATE", "PROVIDER", "PATH", "RAILS", "IN-FLIGHT", "GB/S", "COMPLETE?", "FAILED?", "DETAIL")
	for _, p := range c.Pairs {
		var providers, paths []string
		for _, l := range p.Links {
			providers = append(providers, l.Provider)
		}
		for _, path := range p.Paths {
			paths = append(paths, path.Path)
		}
		t.add(p.Prefill, p.Decode, p.State, joinDistinct(",", providers...), joinDistinct(",", paths...), railCounts(p),
			p.InFlight, gigabytes(p.BytesPerSecond), p.Complete, p.Failed, pairDetail(p))
	}
	if !slices.ContainsFunc(c.Pairs, hasRails) {
		t.drop("RAILS")
	}
	s.table(t, `No pairs: a pair needs a prefill and a decode instance. See "kvferry engines".`)
	if c.Hidden != "" && slices.ContainsFunc(c.Pairs, func(p status.Pair) bool { return p.LastFailure != nil }) {
		s.gap()
		s.hang("", c.Hidden)
	}
}

// gigabytes formats bytes as GB with three decimals, or with more if three significant digits need them.
func gigabytes(bytes float64) string {
	decimals := 3
	if bytes >= 1 {
		decimals = max(decimals, 2-int(math.Floor(math.Log10(bytes/1e9))))
	}
	return fmt.Sprintf("%.*f", decimals, bytes/1e9)
}

// pairDetail explains the state, the provider and the path of a pair, and its last errors.
func pairDetail(p status.Pair) string {
	incomplete := func(role string, c status.Count) string {
		if c.Have >= c.Want {
			return ""
		}
		return fmt.Sprintf("%d of %d %s engines", c.Have, c.Want, role)
	}
	notes := append([]string{incomplete(status.Prefill, p.PrefillEngines), incomplete(status.Decode, p.DecodeEngines)}, p.Why...)
	for _, l := range p.Links {
		if !l.Healthy() {
			notes = append(notes, fmt.Sprintf("link from %s to %s is %s", l.Node, l.Peer, l.State))
		}
		notes = append(notes, prefixed(cmp.Or(l.Provider, "no provider")+": ", l.Why), prefixed("last link error: ", l.LastError))
		notes = append(notes, railNotes(l)...)
	}
	for _, path := range p.Paths {
		if path.HostOutbox {
			notes = append(notes, "decode reads prefill's outbox in host memory")
		}
		notes = append(notes, prefixed("the node copies each slot: ", path.Copied))
		notes = append(notes, prefixed("not direct: ", path.Why), prefixed("not over a link of the GPUs: ", path.Unlinked), prefixed("unchecked: ", path.Unchecked))
	}
	if p.PrefillCounts {
		notes = append(notes, "the counts leave out rooms that only decode has seen")
	}
	if f := p.LastFailure; f != nil {
		notes = append(notes, fmt.Sprintf("last failure %s, room %s (%s): %s", ago(f.Time), roomID(f.Room, f.Attempt), f.Class, f.Text))
	}
	return joinDistinct("; ", notes...)
}
