package metrics

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"kvferry/actors/observe/status"
	"kvferry/pairing"
)

// stateCollector reads the node's state at each scrape and keeps nothing.
type stateCollector func(context.Context) State

// Describe sends nothing, which makes this an unchecked collector: its series come and go with the engines.
func (stateCollector) Describe(chan<- *prometheus.Desc) {}

func (read stateCollector) Collect(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), stateWait)
	defer cancel()
	state, s := read(ctx), series{out: out}
	s.node(state)
	s.counters(state.Counters)
	s.links(state.Links)
	s.rails(state.Links)
	s.lost(state.Lost)
	roles := s.engines(state.Engines)
	for _, p := range state.Pairs {
		if roles[p.Decode] == status.Decode {
			s.pair(status.Decode, p)
		} else if roles[p.Prefill] == status.Prefill {
			s.pair(status.Prefill, p)
		}
	}
}

// series sends samples that share their labels.
type series struct {
	out           chan<- prometheus.Metric
	names, values []string
}

func (s series) with(name, value string) series {
	n := len(s.names)
	return series{s.out, append(s.names[:n:n], name), append(s.values[:n:n], value)}
}

// send sends one sample. A name that ends in _total is a counter, any other a gauge.
func (s series) send(name string, value float64, help string) {
	kind, desc := prometheus.GaugeValue, prometheus.NewDesc(name, help, s.names, nil)
	if strings.HasSuffix(name, "_total") {
		kind = prometheus.CounterValue
	}
	metric, err := prometheus.NewConstMetric(desc, kind, value, s.values...)
	if err != nil {
		metric = prometheus.NewInvalidMetric(desc, err)
	}
	s.out <- metric
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

func (s series) node(state State) {
	s.with("name", state.Name).send("kvferry_node_info", 1, "The node's name in the cluster.")
	b := state.Build
	build := s.with("release", b.Release).with("commit", b.Commit).with("protocols", b.Protocols).with("engine_protocol", strconv.Itoa(b.EngineProtocol))
	build.with("rdma", b.RDMA).send("kvferry_build_info", 1, "The node's release, the protocols that it speaks, and whether it uses RDMA.")
	s.send("kvferry_node_responsive", oneIf(state.Responsive), "1 if the node's actors answered this scrape in time.")
	s.send("kvferry_node_draining", oneIf(state.Draining), "1 once the node has begun to drain.")
	s.send("kvferry_gossip_members", float64(state.Members), "Nodes that gossip knows, including this one.")
	s.send("kvferry_gossip_health_score", float64(state.GossipHealth), "0 if healthy. It rises while this node's probes go unanswered.")
}

func (s series) counters(c status.Counters) {
	s.send("kvferry_fences_total", float64(c.Fences), "Data connections that were ended by a fence.")
	s.send("kvferry_dead_letters_total", float64(c.DeadLetters), "Messages for actors that do not exist.")
	s.send("kvferry_actor_panics_total", float64(c.Panics), "Actors that crashed.")
	s.send("kvferry_refused_data_total", float64(c.RefusedData), "Writes and connections that a provider refused.")
	s.send("kvferry_ignored_messages_total", float64(c.IgnoredMessages), "Messages that were not from or for a known engine.")
	s.send("kvferry_forged_messages_total", float64(c.ForgedMessages), "Messages at the actor port that no node would send.")
	s.send("kvferry_lost_reports_total", float64(c.LostReports), "Ended rooms that logs, metrics and traces missed, counted once for each rank.")
	s.send("kvferry_lost_log_lines_total", float64(c.LostLogLines), "Lines that were dropped because the log blocked.")
	s.send("kvferry_lost_servers_total", float64(c.LostServers), "Servers that this node has seen go without warning.")
	s.send("kvferry_far_bytes_total", float64(c.FarBytes), "Bytes of this node's GPUs that an RDMA port has carried although another is nearer.")
	for path, n := range map[string]uint64{"direct": c.DirectBytes, "ring": c.RingBytes, "peer": c.PeerBytes, "fabric": c.FabricBytes} {
		s.with("path", path).send("kvferry_path_bytes_total", float64(n), "Bytes sent on each path, for pairs in which an engine has a ring.")
	}
}

// links counts the links by state and by provider. A label for the peer would need one series per pair of nodes.
func (s series) links(links []status.Link) {
	states := map[string]float64{"connecting": 0, "up": 0, "idle": 0, "suspect": 0, "down": 0}
	providers := map[string]float64{}
	for _, l := range links {
		states[l.State]++
		if l.Healthy() {
			providers[l.Provider]++
		}
	}
	for state, n := range states {
		s.with("state", state).send("kvferry_links", n, "Data connections to other nodes.")
	}
	for provider, n := range providers {
		s.with("provider", provider).send("kvferry_provider_links", n, "Data connections that are up or idle.")
	}
}

// rails counts, for each of this node's RDMA ports, the links on which it works and those on which it does not.
func (s series) rails(links []status.Link) {
	type counts struct{ working, failed float64 }
	ports := map[string]counts{}
	for _, l := range links {
		if l.Rails == nil {
			continue
		}
		for _, port := range l.Rails.Local.Working {
			ports[port] = counts{ports[port].working + 1, ports[port].failed}
		}
		for _, f := range l.Rails.Local.Failed {
			ports[f.Port] = counts{ports[f.Port].working, ports[f.Port].failed + 1}
		}
	}
	for port, c := range ports {
		for state, n := range map[string]float64{"working": c.working, "failed": c.failed} {
			s.with("port", port).with("state", state).send("kvferry_rail_links", n, "Links on which an RDMA port of this node works, or has failed.")
		}
	}
}

// engines returns the role of each local instance. Two engines may contend for one rank, and duplicate
// series would fail the scrape, so the enrolled engine stands for the rank.
func (s series) engines(engines []status.Engine) (roles map[string]string) {
	roles = map[string]string{}
	ranks := map[[2]string]status.Engine{}
	for _, e := range engines {
		if key := [2]string{e.Instance, e.Rank}; !enrolled(ranks[key]) {
			ranks[key], roles[e.Instance] = e, e.Role
		}
	}
	for _, e := range ranks {
		s := s.with("role", e.Role).with("engine", e.Instance).with("rank", e.Rank) // Prometheus sets "instance" itself
		s.send("kvferry_engine_enrolled", oneIf(enrolled(e)), "1 if the engine is a member of its instance.")
		s.send("kvferry_engine_silent", oneIf(e.State == status.Silent), "1 while the engine's process gives no sign of life.")
		s.send("kvferry_engine_open_rooms", float64(e.Rooms), "Rooms without an outcome.")
		s.send("kvferry_engine_queued_requests", float64(e.Queued), "Requests that have no room yet.")
		s.send("kvferry_engine_oldest_request_seconds", e.OldestSeconds, "Age of the oldest request without an outcome.")
		s.send("kvferry_engine_waits_for_space", oneIf(e.WaitsForSpace), "1 while prefill cannot begin a request, because it keeps KV caches for decode.")
		s.send("kvferry_engine_pages", float64(e.PagesTotal), "Pages that the engine has registered.")
		s.send("kvferry_engine_held_pages", float64(e.PagesHeld), "Pages that cannot be reused, including quarantined ones.")
		s.send("kvferry_engine_quarantined_pages", float64(e.PagesQuarantined), "Pages of failed rooms that a peer may still write.")
	}
	return roles
}

// lost counts the lost ranks of each instance.
func (s series) lost(engines []status.Engine) {
	ranks := map[[2]string]float64{}
	for _, e := range engines {
		ranks[[2]string{e.Role, e.Instance}]++
	}
	for key, n := range ranks {
		s.with("role", key[0]).with("engine", key[1]).send("kvferry_engine_lost_ranks", n, "Ranks of an instance that went without warning, and that nothing has replaced.")
	}
}

func enrolled(e status.Engine) bool {
	return e.State == pairing.Enrolled.String() || e.State == status.Silent
}

func (s series) pair(role string, p status.Pair) {
	s = s.with("prefill", p.Prefill).with("decode", p.Decode)
	s.send("kvferry_pair_ready", oneIf(p.Ready), "1 if the pair can serve requests.")
	s.send("kvferry_pair_mismatched", oneIf(p.State == pairing.Mismatched.String()), "1 if the two deployments do not fit.")
	paths := map[status.Path]bool{} // without the reasons, which would repeat a series
	for _, path := range p.Paths {
		paths[status.Path{Provider: path.Provider, Path: path.Path}] = true
	}
	for path := range paths {
		s.with("provider", path.Provider).with("path", path.Path).send("kvferry_pair_path", 1, "1 for each provider and path that the pair's KV caches take.")
	}
	fell := slices.ContainsFunc(p.Paths, func(path status.Path) bool { return path.FellBack })
	s.send("kvferry_pair_fell_back", oneIf(fell), "1 while a faster path or RDMA is allowed and present, but does not work.")
	if role == status.Decode {
		s.send("kvferry_pair_bytes_total", float64(p.Bytes), "Bytes of the pair's complete rooms, counted at decode.")
	}
	s = s.with("role", role)
	s.send("kvferry_pair_in_flight_requests", float64(p.InFlight), "Requests without an outcome, once per side.")
	for outcome, n := range map[string]uint64{status.Complete: p.Complete, status.Failed: p.Failed} {
		s.with("outcome", outcome).send("kvferry_pair_rooms_total", float64(n), "Ended rooms of the pair, once per side.")
	}
}
