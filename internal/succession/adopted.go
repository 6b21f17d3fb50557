package succession

import "time"

// A node that hears of a loss cannot tell which servers have started since then. So their number decides.

// Need says how many servers must run before a lost one counts as replaced.
type Need struct {
	OfKind int
	OfRole int // for nodes that do not know all models
}

// Needed returns the Need of a lost server. It is zero for any other.
func (l *Ledger) Needed(name string) Need {
	v := l.named[name]
	if v == nil || !v.lost {
		return Need{}
	} else if v.need != (Need{}) {
		return v.need
	}
	needed := func(kind Kind) int {
		n, _ := l.count(kind)
		for _, o := range l.vacancies {
			if o.heir == nil && o.kind.fits(kind) && (o.lost && o.turn <= v.turn || !o.lost && v.at.Sub(o.at) < handover) {
				n++
			}
		}
		return n
	}
	return Need{needed(v.kind), needed(Kind{Role: v.kind.Role, AnyModel: true})}
}

// Adopt notes a loss that another node has seen, with that node's Needed.
func (l *Ledger) Adopt(now time.Time, name string, kind Kind, need Need) {
	if v := l.named[name]; v != nil && v.lost {
		return
	}
	l.Lose(now, name, kind)
	l.named[name].turn, l.named[name].need = 0, Need{max(1, need.OfKind), need.OfRole}
	l.fillAdopted()
}

// Settled reports whether this node has seen a server's loss and its replacement, and no later stop can change that.
func (l *Ledger) Settled(now time.Time, name string) bool {
	v := l.named[name]
	return v != nil && v.need == Need{} && v.heir != nil && !v.heir.kind.AnyModel && now.Sub(v.heir.since) >= handover
}

// fillAdopted gives each adopted vacancy whose need is met the newest server that fills none.
func (l *Ledger) fillAdopted() {
	for _, v := range l.vacancies {
		if v.need == (Need{}) || v.heir != nil {
			continue
		}
		ofKind, unsure := l.count(v.kind)
		if ofRole, _ := l.count(Kind{Role: v.kind.Role, AnyModel: true}); ofKind < v.need.OfKind || unsure && ofRole < v.need.OfRole {
			continue
		}
		for _, s := range l.running {
			if s.fills == nil && s.kind.fits(v.kind) && (v.heir == nil || s.turn > v.heir.turn) {
				v.heir = s
			}
		}
		if v.heir != nil {
			v.heir.fills = v
		}
	}
}

// count returns how many servers of a kind run, and whether the model of one of them is unknown.
func (l *Ledger) count(kind Kind) (n int, unsure bool) {
	for _, s := range l.running {
		if s.kind.fits(kind) {
			n, unsure = n+1, unsure || s.kind.AnyModel
		}
	}
	return n, unsure
}
