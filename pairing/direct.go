package pairing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvferry/messages"
	"kvferry/pairing/paths"
)

// directChoice is what the Directory knows about the use of cards between this node and another on its host.
type directChoice struct {
	sameHost  bool   // the link has been up with paths.SameHost
	direct    string // the provider that this node wishes instead, or ""
	whyNot    string // why it wishes none, although some engines could use one
	whyMissed string // see LinkUp.WhyIndirect

	refusesRing bool // a report of the other node has said so. Its settings do not change while it runs
}

// Parts of the reasons of a node that does not accept the ring. Only they tell a peer of the setting require, so they must not change.
const (
	gotRing    = "path: got ring"
	changingTo = "are changing to the provider"
)

// refusesRing reports whether the sender of a report does not accept the ring.
func refusesRing(w *messages.Readiness) bool {
	return slices.ContainsFunc(w.GetReasons(), func(r *messages.Reason) bool {
		return strings.HasPrefix(r.GetText(), gotRing) || strings.Contains(r.GetText(), changingTo)
	})
}

// chooseDirect decides whether the link to a node of this host should use cards. A link has one provider, so all
// its engines must gain from that. While it has no pairs, the choice stays, because their engines usually return.
func (d *Directory) chooseDirect(n *remoteNode) {
	if !n.sameHost {
		return
	}
	var direct, whyNot string
	paired := false
	for _, p := range d.byName {
		for _, w := range p.ways {
			if w.node != n.node {
				continue
			}
			switch paired = true; {
			case w.direct == "" || direct != "" && w.direct != direct:
				whyNot = "other engines of the two nodes cannot go direct"
			case !d.accepts(w.direct):
				whyNot = "the setting require does not accept it"
			case d.c.Paths.SlowCards != "" && !w.noRing && !d.c.Paths.RequireDirect && !n.refusesRing:
				whyNot = d.c.Paths.SlowCards
			case w.failedHere:
				whyNot = "the direct path has failed between other engines of the two nodes"
			default:
				direct = w.direct
			}
		}
	}
	if whyNot != "" {
		direct = ""
	}
	if !paired || direct == n.direct && whyNot == n.whyNot {
		return
	}
	if direct != n.direct {
		d.emit(PreferProvider{Node: n.node, Provider: direct})
		if direct != "" {
			d.changeBy = d.now.Add(d.c.Limits.ConnectTimeout)
		}
	}
	n.direct, n.whyNot, d.rechosen = direct, whyNot, true
}

// explainSameHost adds to a way over paths.SameHost why it does not use the cards that reach both caches.
func (d *Directory) explainSameHost(w *way) {
	n := d.remotes[w.node]
	if w.Provider != paths.SameHost || w.direct == "" || w.failed || w.byOutbox() {
		return
	}
	why := cmp.Or(n.whyNot, n.whyMissed, fmt.Sprintf("node %s keeps %s because of its settings, its slow ports, its other engines or its release", n.node.Name, paths.SameHost))
	w.changing = n.direct != "" && !d.changeBy.IsZero()
	if w.changing && n.whyMissed == "" {
		why = "the nodes are changing to it"
	}
	w.FellBack = n.whyNot == "" && n.whyMissed != ""
	w.Why = messages.CutText(fmt.Sprintf("%s, and %s is not in use: %s", w.Why, w.direct, why), paths.WhyBytesMost)
}

// reviewSameHost makes the next review rebuild the reports of the pairs that have a way to a node of this host.
func (d *Directory) reviewSameHost() {
	for _, p := range d.byName {
		for _, w := range p.ways {
			if n := d.remotes[w.node]; n != nil && n.sameHost {
				p.touched, p.probed = true, true
			}
		}
	}
}
