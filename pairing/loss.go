package pairing

import (
	"slices"
	"time"

	"kvferry/messages"
)

// Loss is an engine that went without warning, and that nothing has replaced.
type Loss struct {
	Engine          messages.Engine
	Role            messages.Role
	Node            messages.Node
	Model, Revision string
	Ranks           int // of its instance
	At              time.Time
	Why             string
	WithNode        bool // nothing is known but that its node went
	Servers         int  // the loss ends when so many servers with its role and model run
	ServersOfRole   int  // the same for all models together
}

// fate says how an engine ends. Of two fates, the later in this list counts.
type fate uint8

const (
	untold   fate = iota // as of an engine or a node too old to tell. It raises no alarm
	nodeDied             // its node went without leaving
	processDied
	planned
)

var whyLost = map[fate]string{
	nodeDied:    "its node has died, or cannot be reached",
	processDied: "its process ended without a goodbye",
}

// departure is an engine that has left its position. Why is empty unless it was lost.
type departure struct {
	Loss
	fate fate
}

func (o departure) lost(now time.Time) bool { return o.Why != "" && now.Sub(o.At) < LossShown }

// Losses returns the engines that are lost, oldest first. A loss ends after LossShown, when the rank is back, or when its
// instance has no rank left and a new one has taken its place, as a pod does. hearsay.go has what other nodes add.
func (d *Directory) Losses(now time.Time) (all []Loss) {
	for _, gone := range d.departures {
		if name := gone.Engine.Instance; gone.lost(now) && !(d.servers.Replaced(name) && d.rosters[name] == nil) {
			need := d.servers.Needed(name)
			gone.Servers, gone.ServersOfRole = need.OfKind, need.OfRole
			all = append(all, gone.Loss)
		}
	}
	return all
}

// lacksRank reports whether an instance has lost a rank that is not back, even if the instance has been replaced.
func (d *Directory) lacksRank(instance string) bool {
	return slices.ContainsFunc(d.departures, func(o departure) bool { return o.Engine.Instance == instance && o.lost(d.now) })
}

// depart records the end of a position's holder.
func (d *Directory) depart(c *claim) {
	gone := departure{fate: c.fate, Loss: Loss{
		Engine: c.Engine, Role: c.Role, Node: c.node, Model: c.Model.ID, Revision: c.Model.Revision,
		Ranks: c.DP * c.PP * c.CP * c.TP, At: d.now, Why: whyLost[c.fate], WithNode: c.fate == nodeDied,
	}}
	if d.stops(c.Engine.Instance) {
		gone.Why = ""
	}
	if gone.Why != "" {
		if !d.lacksRank(c.Engine.Instance) {
			d.emit(InstanceLost{gone.Loss})
		}
		d.servers.Lose(d.now, c.Engine.Instance, kindClaimed(c))
	}
	d.remember(gone)
}

// remember keeps a departure. If there are too many, planned ones are forgotten before losses.
func (d *Directory) remember(gone departure) {
	d.departures = slices.DeleteFunc(d.departures, func(o departure) bool { return d.now.Sub(o.At) >= LossShown })
	if d.departures = append(d.departures, gone); len(d.departures) > LossesMost {
		i := max(0, slices.IndexFunc(d.departures, func(o departure) bool { return o.Why == "" }))
		d.departures = slices.Delete(d.departures, i, i+1)
	}
}

// stops reports whether some rank of an instance has just said goodbye. Servers kill the ranks that are slow to follow.
func (d *Directory) stops(instance string) bool {
	return slices.ContainsFunc(d.heldPositions(instance), func(s *position) bool { return s.holder.fate == planned }) ||
		slices.ContainsFunc(d.departures, func(o departure) bool {
			return o.Engine.Instance == instance && o.fate == planned && d.now.Sub(o.At) < EndSpan
		})
}

// ending is the fate of a local engine, which catalogs carry from the given version on.
type ending struct {
	wire    *messages.Ending
	version uint64
	at      time.Time
}

// onEnding publishes the fate of a local engine.
func (d *Directory) onEnding(ev Ending) {
	i := slices.IndexFunc(d.local, func(c *claim) bool { return c.Engine == ev.Engine })
	if i < 0 || d.local[i].fate >= fateOf(ev.Lost) {
		return
	}
	d.local[i].fate = fateOf(ev.Lost)
	d.endings = slices.DeleteFunc(d.endings, func(e ending) bool {
		return d.now.Sub(e.at) >= LossShown || e.wire.GetEngine().Engine() == ev.Engine
	})
	d.endings = append(d.endings, ending{&messages.Ending{Engine: d.local[i].wire.GetEngine(), Lost: ev.Lost}, d.version + 1, d.now})
	d.endings = d.endings[max(0, len(d.endings)-endingsMost):]
	d.changed()
}

func fateOf(lost bool) fate {
	if lost {
		return processDied
	}
	return planned
}

// endingsFor returns the catalog parts that carry the endings which a node has not acknowledged. Their number
// depends only on the catalog's version, so that the parts of a resend fit those of the first attempt.
func (d *Directory) endingsFor(n *remoteNode) (parts []*messages.Catalog) {
	for some := range slices.Chunk(d.endings, d.refsPerPart()) {
		part := &messages.Catalog{}
		for _, e := range some {
			if e.version > n.catalog.acked {
				part.Endings = append(part.Endings, e.wire)
			}
		}
		parts = append(parts, part)
	}
	return parts
}

// noteEndings gives a node's engines the fates that its catalog lists.
func (n *remoteNode) noteEndings(parts []*messages.Catalog) {
	for _, part := range parts {
		for _, e := range part.GetEndings() {
			if i := slices.IndexFunc(n.claims, func(c *claim) bool { return c.Engine == e.GetEngine().Engine() }); i >= 0 {
				n.claims[i].fate = max(n.claims[i].fate, fateOf(e.GetLost()))
			}
		}
	}
}
