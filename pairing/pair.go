package pairing

import (
	"maps"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
)

// pair is a prefill and a decode instance, at least one of which has an engine on this
// node.
type pair struct {
	name pairName

	// fit caches kv.Match for the rosters with these hashes. It is nil until both rosters
	// are complete.
	fit             *kv.Fit
	prefill, decode messages.RosterHash

	report   *messages.Readiness                // the local readiness report; replaced, never modified
	rejected map[messages.Node]*messages.Reason // nodes with an engine whose slot is held by another engine

	// A change to the rejected map, or to one of the following fields, causes the report
	// to be rebuilt.
	rosters [2]*roster      // prefill, decode
	nodes   []messages.Node // the nodes to which this node needs a link; see counterparts
	reaches []reach         // the link state of each of those nodes

	// pairing is set from PairUp until PairDown. waiting is true while PairWaiting
	// applies.
	pairing *messages.Pairing
	waiting bool
	unfit   bool // PairUnfit has been emitted and not retracted
}

// review removes obsolete pairs and updates all others.
func (d *Directory) review() {
	d.contested = d.contested[:0]
	for _, s := range d.ordered {
		if s.holder != nil && len(s.contenders) > 0 {
			d.contested = append(d.contested, s)
		}
	}
	var over []pairName
	for name := range d.pairs { // sorted below
		if !ours(d.rosters[name.prefill], d.rosters[name.decode]) {
			over = append(over, name)
		}
	}
	slices.SortFunc(over, pairName.compare)
	for _, name := range over {
		d.removePair(d.pairs[name])
	}
	for _, p := range d.sides[0] {
		for _, q := range d.sides[1] {
			if ours(p, q) {
				d.consider(pairName{p.instance, q.instance}, p, q)
			}
		}
	}
	maps.DeleteFunc(d.causes, func(instance string, _ *messages.Cause) bool { return d.rosters[instance] == nil })
}

// ours reports whether two rosters form a pair with an engine on this node.
func ours(prefill, decode *roster) bool {
	return prefill != nil && decode != nil && prefill.role == messages.Role_ROLE_PREFILL && decode.role != messages.Role_ROLE_PREFILL &&
		(prefill.local || decode.local)
}

// removePair removes a pair that has lost an instance or its last local engine.
func (d *Directory) removePair(p *pair) {
	d.down(p, d.rosters[p.name.prefill])
	if p.unfit {
		d.emitUnfit(p, false, nil)
	}
	delete(d.pairs, p.name)
	for _, n := range d.remotes {
		delete(n.deliveries, p.name)
	}
}

// down emits PairDown if the instances are paired. The cause comes from the instance
// whose roster has changed.
func (d *Directory) down(p *pair, prefill *roster) {
	if p.pairing == nil {
		return
	}
	instance := p.name.decode
	if prefill == nil || !prefill.whole() || prefill.hash != p.pairing.PrefillRoster {
		instance = p.name.prefill
	}
	cause := d.causes[instance]
	if cause == nil {
		cause = d.cause(messages.CauseKind_CAUSE_ROSTER_CHANGED, "the roster of instance "+instance+" changed")
	}
	d.emit(PairDown{Prefill: p.name.prefill, Decode: p.name.decode, Cause: cause})
	p.pairing, p.waiting = nil, false
}

// consider updates one pair from its rosters and emits any change of its state.
func (d *Directory) consider(name pairName, prefill, decode *roster) {
	p := d.pairs[name]
	if p == nil {
		p = &pair{name: name}
		d.pairs[name] = p
	}
	whole := prefill.whole() && decode.whole()
	if p.pairing != nil && (!whole || p.pairing.PrefillRoster != prefill.hash || p.pairing.DecodeRoster != decode.hash) {
		d.down(p, prefill)
	}
	changed := false
	if whole && (p.fit == nil || p.prefill != prefill.hash || p.decode != decode.hash) {
		p.fit = kv.Match(prefill.kv, decode.kv)
		p.prefill, p.decode = prefill.hash, decode.hash
		changed = true
	}
	outside := append(prefill.reasons(prefill.outside), decode.reasons(decode.outside)...)
	if unfit := whole && (!p.fit.Compatible() || len(outside) > 0); p.unfit != unfit || unfit && changed {
		d.emitUnfit(p, unfit, outside)
	}
	d.updateReport(p, prefill, decode)
	switch {
	case p.report.GetReady() && !d.waits(p):
		d.up(p, prefill, decode)
	case p.pairing != nil && !p.waiting:
		p.waiting = true
		d.emit(PairWaiting{Prefill: name.prefill, Decode: name.decode, Reasons: d.waitReasons(p)})
	}
}

// emitUnfit emits PairUnfit: with reasons if unfit is true, and otherwise as a
// retraction.
func (d *Directory) emitUnfit(p *pair, unfit bool, outside []*messages.Reason) {
	e := PairUnfit{Prefill: p.name.prefill, Decode: p.name.decode}
	if p.unfit = unfit; unfit {
		e.Reasons = append(fitReasons(p.fit), outside...)
	}
	d.emit(e)
}

func (d *Directory) up(p *pair, prefill, decode *roster) {
	if p.pairing != nil && !p.waiting {
		return
	}
	if p.pairing == nil {
		p.pairing = &messages.Pairing{
			Fit: p.fit, Prefill: p.name.prefill, Decode: p.name.decode,
			PrefillRoster: prefill.hash, DecodeRoster: decode.hash,
			PrefillEngine: prefill.members(), DecodeEngine: decode.members(),
		}
	}
	p.waiting = false
	d.emit(PairUp{Pairing: p.pairing})
}

// counterparts returns the nodes to which this node needs a link for the pair. These are
// the nodes of the other instance. A decode node also needs the other decode nodes,
// because the receivers of a room exchange votes and outcomes.
func (d *Directory) counterparts(prefill, decode *roster) []messages.Node {
	var nodes []messages.Node
	if prefill.local {
		nodes = append(nodes, decode.nodes...)
	}
	if decode.local {
		nodes = append(append(nodes, prefill.nodes...), decode.nodes...)
	}
	slices.SortFunc(nodes, messages.Node.Compare)
	nodes = slices.Compact(nodes)
	return slices.DeleteFunc(nodes, func(n messages.Node) bool { return n == d.c.Self })
}
