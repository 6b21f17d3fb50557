package pairing

import (
	"slices"

	"kvferry/internal/succession"
	"kvferry/messages"
)

// The Directory tells its ledger which instances come and go. It knows them from catalogs. Of a node that sends it
// no catalog, it knows only the names and roles that gossip lists.

func kindClaimed(c *claim) succession.Kind {
	return succession.Kind{Role: roleName(c.Role), Model: c.Model.ID}
}

func kindListed(listed *NodeListed) succession.Kind {
	kind := succession.Kind{AnyModel: true}
	switch {
	case listed.Prefill && !listed.Decode:
		kind.Role = roleName(messages.Role_ROLE_PREFILL)
	case listed.Decode && !listed.Prefill:
		kind.Role = roleName(messages.Role_ROLE_DECODE)
	}
	return kind
}

// arrive forgets the departures that a roster makes good. before is the instance's previous roster, or nil.
func (d *Directory) arrive(before, r *roster) {
	back := func(o departure) bool {
		return o.Engine.Instance == r.instance && slices.ContainsFunc(r.claims, func(c *claim) bool { return c.Engine.Rank == o.Engine.Rank })
	}
	complete := len(r.claims) >= r.want // possibly with fewer ranks than it had
	afresh := complete || before == nil && d.servers.Replaced(r.instance)
	starts := before == nil || slices.ContainsFunc(d.departures, back) // earlier goodbyes do not cover this start
	d.departures = slices.DeleteFunc(d.departures, func(o departure) bool {
		return o.Engine.Instance == r.instance && (afresh || back(o) || starts && o.Why == "")
	})
	if (starts || complete) && !d.lacksRank(r.instance) {
		d.servers.Run(d.now, r.instance, kindClaimed(r.claims[0]))
	}
}

// noteListed notes the instances that have left or joined a node's list.
func (d *Directory) noteListed(n *remoteNode, before []string) {
	for _, instance := range before {
		if !slices.Contains(n.instances(), instance) {
			d.noteGone(instance)
		}
	}
	if n.version > 0 || d.wants(n) {
		return // its catalog tells the models too
	}
	for _, instance := range n.instances() {
		// A node that had a healthy rank of the instance brings back only that one.
		healthy := func(o departure) bool {
			return o.Engine.Instance == instance && o.Node.Name == n.node.Name && o.Why == ""
		}
		if d.rosters[instance] != nil || slices.Contains(before, instance) || d.lacksRank(instance) && slices.ContainsFunc(d.departures, healthy) {
			continue
		}
		d.departures = slices.DeleteFunc(d.departures, func(o departure) bool { return o.Engine.Instance == instance })
		d.servers.Run(d.now, instance, kindListed(n.listed))
	}
}

// noteGone notes the end of an instance, unless some node still has it.
func (d *Directory) noteGone(instance string) {
	if d.rosters[instance] != nil {
		return
	}
	for _, n := range d.remotes {
		if n.version == 0 && slices.Contains(n.instances(), instance) {
			return
		}
	}
	d.servers.Stop(d.now, instance)
}
