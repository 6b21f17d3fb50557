package sim

// extendedMutations lists mistakes in the code for cache groups, both roles, expectations and leases.
var extendedMutations = []mutation{
	{
		name: "groups-own-apart", rule: "groups: groups that share memory each have their own table of owners",
		edits: []edit{{"engine/pages.go", "id.Group = cmp.Or(p.shared[id.Group], id.Group)", "id.Group = cmp.Or(id.Group, p.shared[id.Group])"}},
	},
	{
		name: "tracks-by-source", rule: "groups: components of one group at prefill use one page table at decode",
		edits: []edit{{"kv/pair.go", " && t.target.ID() == there.pool()", ""}},
	},
	{
		name: "tracks-by-target", rule: "groups: components of one group at decode use one page table at prefill",
		edits: []edit{{"kv/pair.go", "t.source.ID() == c.pool() && ", ""}},
	},
	{
		name: "state-from-group-0", rule: "groups: state in a group is read from the slot of group 0",
		edits: []edit{{"kv/plan.go", "slot, ok := at.slotIn(group)", "slot, ok := at.slotIn(0)"}},
	},
	{
		name: "one-role-per-memory", rule: "roles: a memory cannot be attached in both roles",
		edits: []edit{{"engine/owners.go", "m.SharesAs != other.SharesAs {", "m.SharesAs == other.SharesAs {"}},
	},
	{
		name: "lease-not-renewed", rule: "leases: an expectation does not renew the lease",
		edits: []edit{{"engine/expect.go", "if at.After(renewed) {", "if at.After(renewed) && !i.expected {"}},
	},
	{
		name: "lease-endless", rule: "leases: a request that nobody expects stays until its limit",
		edits: []edit{{"engine/expect.go", "if m.lease(q) == 0 || q.ended", "if m.lease(q) >= 0 || q.ended"}},
	},
	{
		name: "expected-once", rule: "leases: an expectation is not repeated",
		edits: []edit{{"engine/verdict.go", "ask(askPrefill, 0, expectEvery)", "ask(askPrefill, 0, time.Hour)"}},
	},
	{
		name: "expected-is-stalled", rule: "leases: expected requests are shed although prefill has pages",
		edits: []edit{{"engine/stall.go", " && (!i.expected || m.starved.Full)", ""}},
	},
	{
		name: "expected-never-stalls", rule: "leases: expected requests are never shed, and block the other replica",
		edits: []edit{{"engine/stall.go", "(!i.expected || m.starved.Full)", "!i.expected"}},
	},
	{
		name: "hung-decode-renews", rule: "leases: a decode engine that makes no steps keeps the pages that prefill lacks",
		edits: []edit{{"engine/expect.go", "at = at.Add(-i.stepAge)", "at = at.Add(0)"}},
	},
	{
		name: "steps-always-count", rule: "leases: a decode engine that makes no steps loses its caches at an idle prefill",
		edits: []edit{{"engine/expect.go", "if m.lacksPages() {", "if true {"}},
	},
	{
		name: "first-step-counts", rule: "leases: later steps do not renew the lease",
		edits: []edit{{"engine/naming.go", "n.m.expected.stepped = n.m.now", "n.m.expected.stepped = cmp.Or(n.m.expected.stepped, n.m.now)"}},
	},
	{
		name: "naming-sheds-by-default", rule: "stalls: a naming engine sheds requests although no share is set",
		edits: []edit{{"engine/limits.go", "cmp.Or(l.StalledShare, 100)", "cmp.Or(l.StalledShare, 75)"}},
	},
}
