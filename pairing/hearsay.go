package pairing

import (
	"slices"
	"time"

	"kvferry/internal/succession"
	"kvferry/messages"
)

// A node's own view of a loss can be wrong or short-lived. It may have been frozen during a planned stop, and it forgets
// everything when it restarts. So nodes tell each other their losses, and answer which of them are none.

// Excused returns those of the engines that this node knows to have stopped as planned, to have been dismissed, or to
// have been replaced for good.
func (d *Directory) Excused(now time.Time, losses []Loss) (engines []messages.Engine) {
	excused := map[messages.Engine]bool{}
	for _, o := range d.departures {
		replaced := d.servers.Settled(now, o.Engine.Instance) && d.rosters[o.Engine.Instance] == nil
		excused[o.Engine] = (o.Why == "" || replaced) && o.fate != untold && now.Sub(o.At) < LossShown
	}
	for _, l := range losses {
		if excused[l.Engine] {
			engines = append(engines, l.Engine)
		}
	}
	return engines
}

// onLossesHeard adopts the losses of which this node knows nothing.
func (d *Directory) onLossesHeard(ev LossesHeard) {
	known := map[place]bool{}
	for _, o := range d.departures {
		known[place{o.Engine.Instance, o.Engine.Rank}] = o.fate != untold && d.now.Sub(o.At) < LossShown
	}
	for _, l := range ev.Losses {
		at := place{l.Engine.Instance, l.Engine.Rank}
		if gone := (departure{Loss: l, fate: processDied}); gone.lost(d.now) && !known[at] && !d.runs(at.instance) {
			known[at] = true
			kind := succession.Kind{Role: roleName(l.Role), Model: l.Model}
			d.servers.Adopt(d.now, at.instance, kind, succession.Need{OfKind: l.Servers, OfRole: l.ServersOfRole})
			d.remember(gone)
		}
	}
	slices.SortStableFunc(d.departures, func(a, b departure) int { return a.At.Compare(b.At) })
}

// runs reports whether some node has an engine of the instance.
func (d *Directory) runs(instance string) bool {
	for _, n := range d.remotes {
		if slices.Contains(n.instances(), instance) {
			return true
		}
	}
	return d.rosters[instance] != nil
}

func (d *Directory) onDismiss(ev Dismiss) {
	for i := range d.departures {
		if o := &d.departures[i]; o.Why != "" && slices.Contains(ev.Engines, o.Engine) {
			if o.Why = ""; !d.lacksRank(o.Engine.Instance) {
				d.servers.Forget(o.Engine.Instance)
			}
		}
	}
}
