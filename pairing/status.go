package pairing

import (
	"fmt"
	"slices"

	"kvferry/messages"
)

// Pairs returns the status of every pair that has an engine on this node, sorted by name.
func (d *Directory) Pairs() []PairStatus {
	var all []PairStatus
	for _, p := range d.byName {
		name := p.name
		prefill, decode := d.rosters[name.prefill], d.rosters[name.decode]
		all = append(all, PairStatus{
			Prefill: name.prefill, Decode: name.decode,
			State:       p.state(prefill, decode),
			PrefillHave: len(prefill.claims), PrefillWant: prefill.want, PrefillRoster: prefill.hash,
			DecodeHave: len(decode.claims), DecodeWant: decode.want, DecodeRoster: decode.hash,
			Reasons: d.waitReasons(p), Paths: statuses(p.ways),
		})
	}
	return all
}

// Paired reports whether a pair is Ready.
func (d *Directory) Paired(prefill, decode string) bool {
	p := d.pairs[pairName{prefill, decode}]
	return p != nil && p.pairing != nil && !p.waiting
}

func (p *pair) state(prefill, decode *roster) PairState {
	switch {
	case !prefill.whole() || !decode.whole():
		return Gathering
	case !p.fit.Compatible():
		return Mismatched
	case p.pairing == nil || p.waiting:
		return Waiting
	}
	return Ready
}

// Engines returns the status of every known engine, sorted by instance and rank. Within a
// rank the holder comes first, followed by the contenders in arrival order.
func (d *Directory) Engines() []EngineStatus {
	var all []EngineStatus
	for _, s := range d.ordered {
		for _, c := range s.claims() {
			e := EngineStatus{Engine: c.Engine, Role: c.Role, Node: c.node, Local: c.local, Silent: c.silent && c == s.holder}
			e.State, e.Text = s.state(c)
			if r := d.rosters[c.Engine.Instance]; c == s.holder && r != nil && !slices.Contains(r.claims, c) {
				e.State, e.Text = Turned, fmt.Sprintf("it differs from the %d engines that make up instance %s", len(r.claims), r.instance)
			}
			all = append(all, e)
		}
	}
	return all
}

func (s *position) state(c *claim) (EngineState, string) {
	switch {
	case c == s.holder && len(s.unfenced) > 0:
		return Fencing, fmt.Sprintf("writes of this rank's previous engine may still land in generation %s with node %s", s.unfenced[0].generation, s.unfenced[0].node)
	case c == s.holder:
		return Enrolled, ""
	case s.ending != messages.Engine{}:
		return Contending, fmt.Sprintf("%s is being detached", s.ending)
	case s.asked:
		return Contending, fmt.Sprintf("probing node %s, which hosts the current holder %s", s.holder.node, s.holder.Engine)
	}
	return Turned, fmt.Sprintf("%s on node %s holds the place", s.holder.Engine, s.holder.node)
}
