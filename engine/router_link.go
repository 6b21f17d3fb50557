package engine

import (
	"maps"
	"slices"

	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
)

// OnLink passes an event about a link or a pairing to the rooms that the event affects. It reports
// whether ev was about a link or a pairing.
func (t *Router) OnLink(ev Event) bool {
	switch ev := ev.(type) {
	case *pairing.PairUp:
		t.onPairUp(ev)
	case *PairWaiting:
		if peer, ok := t.peerIn(ev.Prefill, ev.Decode); ok {
			t.paused[peer] = ev.Why
			t.unproven[peer] = true
		}
	case *PairUnfit:
		t.onPairUnfit(ev)
	case *pairing.PairDown:
		t.onPairDown(ev)
	case *pairing.EngineLost:
		t.onEngineLost(ev)
	case *LinkUnused:
		t.onLinkUnused(ev.Node)
	case *LinkUp:
		delete(t.used, ev.Node) // the last UseLink may have gone to an earlier link
		t.deliverAt(ev.Node, func(at []messages.Engine) transfer.Event {
			return transfer.NewGeneration{Engines: at, Number: ev.Generation.Number, Blameless: ev.Blameless}
		})
	case *pairing.LinkSuspect:
		t.suspects[ev.Node] = ev.Suspect
		if !ev.Suspect {
			delete(t.suspects, ev.Node)
		}
		t.deliverAt(ev.Node, func(at []messages.Engine) transfer.Event { return transfer.Suspect{Engines: at, Suspect: ev.Suspect} })
	case *LinkFenced:
		t.deliverAt(ev.Node, func(at []messages.Engine) transfer.Event {
			return transfer.Fenced{Engines: at, Generation: ev.Generation, Open: ev.Open, Others: ev.Others}
		})
	case *pairing.LinkLost:
		delete(t.suspects, ev.Node)
		delete(t.used, ev.Node)
	case *LinkDown: // rooms notice the end of a generation through their writes and the next LinkUp
	case *pairing.Seen, *pairing.SilentEngines, *Partners:
	default:
		return false
	}
	return true
}

// deliverAt gives an event to every room that involves engines on the node.
func (t *Router) deliverAt(node messages.Node, event func([]messages.Engine) transfer.Event) {
	for r := range t.Each {
		if at := t.enginesAt(r.Pairing, node); len(at) > 0 {
			t.deliver(r, event(at))
		}
	}
}

// enginesAt returns the engines of a pairing that are on the node, excluding this engine.
func (t *Router) enginesAt(p *messages.Pairing, node messages.Node) (at []messages.Engine) {
	if p == nil {
		return nil
	}
	for _, side := range [][]messages.Member{p.PrefillEngine, p.DecodeEngine} {
		for _, m := range side {
			if m.Node == node && m.Engine != t.self {
				at = append(at, m.Engine)
			}
		}
	}
	return at
}

// peerIn returns the other instance of a pair, and whether this engine belongs to the pair.
func (t *Router) peerIn(prefill, decode string) (string, bool) {
	if t.prefill {
		return decode, prefill == t.self.Instance
	}
	return prefill, decode == t.self.Instance
}

// Pair gives an unpaired room the current pairing with its peer, if such a pairing exists.
func (t *Router) Pair(r *entry) {
	s := r.State
	p := t.Pairs[s.Peer]
	if p == nil || s.Pairing != nil {
		return
	}
	if why, paused := t.paused[s.Peer]; paused && !t.prefill {
		t.deliver(r, transfer.NotPaired{Why: why})
		t.watchPaused(p)
		return
	}
	r.Pairing = p
	t.deliver(r, transfer.Paired{Pairing: p, SameHost: t.sameHost[s.Peer]})
	for _, lost := range t.lost[s.Peer] { // the room opens between EngineLost and PairDown
		t.deliver(r, lost)
	}
	for _, node := range slices.SortedFunc(maps.Keys(t.suspects), messages.Node.Compare) {
		if at := t.enginesAt(p, node); len(at) > 0 {
			t.deliver(r, transfer.Suspect{Engines: at, Suspect: true})
		}
	}
	t.watchReceivers(s, p)
}

// watchReceivers keeps the links to a room's receivers up. The room must notice the death of any receiver,
// even one with which it has exchanged no message. Links to senders need no UseLink, because sending a
// grant brings an idle link up.
func (t *Router) watchReceivers(s State, p *messages.Pairing) {
	dp := s.decodeDP
	if !t.prefill {
		dp = &t.self.Rank.DP
	}
	self, _ := Member(p, t.self)
	for _, m := range p.DecodeEngine {
		if (dp == nil || *dp == m.Engine.Rank.DP) && m.Node != self.Node {
			t.use(m.Node)
		}
	}
}

// watchPaused tells the links of a pair that a room waits for them. Only a link that is in use gives up; see pairing.Limits.Outage.
func (t *Router) watchPaused(p *messages.Pairing) {
	for _, node := range t.otherNodes(p) {
		t.use(node)
	}
}

// tellServed tells the links of a pair that it works again. Between servers with several hosts, some links never see a cache.
func (t *Router) tellServed(peer string) {
	if p := t.Pairs[peer]; p != nil && t.unproven[peer] {
		delete(t.unproven, peer)
		for _, node := range t.otherNodes(p) {
			t.emit(&LinkServed{node})
		}
	}
}

// otherNodes returns the nodes of a pairing, apart from this one.
func (t *Router) otherNodes(p *messages.Pairing) (nodes []messages.Node) {
	self, _ := Member(p, t.self)
	for _, m := range slices.Concat(p.PrefillEngine, p.DecodeEngine) {
		if m.Node != self.Node && !slices.Contains(nodes, m.Node) {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

func (t *Router) use(node messages.Node) {
	if !t.used[node] {
		t.used[node] = true
		t.emit(&UseLink{node})
	}
}

// onLinkUnused keeps a link up if an open room has, or waits for, a pairing that includes the node.
func (t *Router) onLinkUnused(node messages.Node) {
	delete(t.used, node)
	for _, r := range t.Rooms { // iteration order does not matter
		s := r.State
		if s.Pairing == nil && s.Outcome == nil {
			s.Pairing = t.Pairs[s.Peer]
		}
		if len(t.enginesAt(s.Pairing, node)) > 0 {
			t.use(node)
			return
		}
	}
}

func (t *Router) onPairUp(ev *pairing.PairUp) {
	p := ev.Pairing
	peer, ok := t.peerIn(p.Prefill, p.Decode)
	if !ok {
		return
	}
	t.Pairs[peer], t.sameHost[peer] = p, ev.SameHost
	delete(t.paused, peer)
	delete(t.lost, peer)
	delete(t.Unfit, peer)
	recovered := transfer.Suspect{Engines: t.trusted(p), Suspect: false}
	for r := range t.Each {
		switch s := r.State; {
		case s.Peer != peer:
		case s.Pairing == nil:
			t.Pair(r)
		default: // an engine drops the messages of a pair that it has not formed
			t.deliver(r, recovered)
		}
	}
}

// trusted returns the engines of a pairing whose links are not suspect.
func (t *Router) trusted(p *messages.Pairing) (engines []messages.Engine) {
	for _, m := range slices.Concat(p.PrefillEngine, p.DecodeEngine) {
		if !t.suspects[m.Node] {
			engines = append(engines, m.Engine)
		}
	}
	return engines
}

// onPairUnfit aborts the rooms that wait for a pairing that will not come.
func (t *Router) onPairUnfit(ev *PairUnfit) {
	peer, ok := t.peerIn(ev.Prefill, ev.Decode)
	if !ok {
		return
	}
	t.Unfit[peer] = ev.Cause
	if ev.Cause == nil {
		delete(t.Unfit, peer)
		return
	}
	for r := range t.Each {
		if s := r.State; s.Peer == peer && s.Pairing == nil {
			t.deliver(r, transfer.Abort{Cause: ev.Cause})
		}
	}
}

func (t *Router) onPairDown(ev *pairing.PairDown) {
	peer, ok := t.peerIn(ev.Prefill, ev.Decode)
	if !ok {
		return
	}
	delete(t.Pairs, peer)
	delete(t.sameHost, peer)
	delete(t.unproven, peer)
	delete(t.paused, peer)
	delete(t.lost, peer)
	for r := range t.Each {
		if r.Peer == peer {
			t.deliver(r, transfer.Unpaired{Instance: peer, Cause: ev.Cause})
		}
	}
}

func (t *Router) onEngineLost(ev *pairing.EngineLost) {
	if ev.Engine == t.self {
		t.emit(Replaced{ev.Cause})
		return
	}
	for peer, p := range t.Pairs {
		if _, ok := Member(p, ev.Engine); ok {
			t.lost[peer] = append(t.lost[peer], transfer.PeerLost(*ev))
		}
	}
	for r := range t.Each {
		if _, ok := Member(r.Pairing, ev.Engine); ok {
			t.deliver(r, transfer.PeerLost(*ev))
		}
	}
}
