package pairing

import (
	"maps"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
)

// pair is two instances, one of which has an engine on this node.
type pair struct {
	name pairName

	// fit is the answer for these two rosters; nil before there are whole ones.
	fit             *kv.Fit
	prefill, decode messages.RosterHash

	report   *messages.Readiness                // ours; replaced, never changed
	rejected map[messages.Node]*messages.Reason // nodes with an engine whose place another one holds

	// What the word was made of, beside turned: it is made anew when this changes.
	rosters [2]*roster      // prefill, decode
	nodes   []messages.Node // that have to reach one another: counterparts of the rosters
	reaches []reach         // as it was with each of them

	// told is the pairing that was told to be up; waiting: it is held back.
	pairing *messages.Pairing
	waiting bool
	unfit   bool // it was told that the rosters do not work together
}

// review considers every pair.
func (d *Directory) review() {
	d.contested = d.contested[:0]
	for _, s := range d.ordered {
		if s.holder != nil && len(s.contenders) > 0 {
			d.contested = append(d.contested, s)
		}
	}
	var over []pairName
	for name := range d.pairs { // in order below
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

// ours says whether two instances are a pair that an engine of this node is part of.
func ours(prefill, decode *roster) bool {
	return prefill != nil && decode != nil && prefill.role == messages.Role_ROLE_PREFILL && decode.role != messages.Role_ROLE_PREFILL &&
		(prefill.local || decode.local)
}

// bury ends a pair of which an instance is gone.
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

// down tells that the rosters of a pairing have changed.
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

// consider says what is to be said of one pair now.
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

// tellUnfit tells why the rosters of a pair do not work together, or that it is
// not known of them any more.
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

// counterparts are the nodes that this one has to reach for the pair, and that
// have to reach it: those of the other instance, and for a decode engine its
// siblings, since the decider has to reach all receivers.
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
