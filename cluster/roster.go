package cluster

import "slices"

// roster is a mutable View whose steps take constant time. A change affects only the claims that are
// connected to it by a common name or address, so roster runs View.Step on those claims alone.
type roster struct {
	self   Member
	claims map[string][]*claim // each claim is listed under all of its indexKeys
}

func newRoster(self Member) roster { return roster{self, map[string][]*claim{}} }

// indexKeys returns the values by which a member can clash with another.
func indexKeys(m Member) [3]string { return [3]string{m.Name, m.Address, m.Gossip} }

// step updates the roster with a change that concerns m. It returns the affected part of the view and the
// events.
func (r roster) step(m Member, change Change) (View, []Event) {
	before := r.around(m)
	after, events := before.Step(change)
	if slices.Equal(before.claims, after.claims) {
		return after, events
	}
	for _, c := range before.claims {
		for _, k := range indexKeys(c.Member) {
			delete(r.claims, k)
		}
	}
	for _, c := range after.claims {
		for _, k := range indexKeys(c.Member) {
			r.claims[k] = append(r.claims[k], &c)
		}
	}
	return after, events
}

// around returns a View of the claims that clash with m, directly or through other claims.
func (r roster) around(m Member) View {
	var found []*claim
	collect := func(m Member) {
		for _, k := range indexKeys(m) {
			for _, c := range r.claims[k] {
				if !slices.Contains(found, c) {
					found = append(found, c)
				}
			}
		}
	}
	collect(m)
	v := NewView(r.self)
	for i := 0; i < len(found); i++ {
		collect(found[i].Member)
		v.claims = append(v.claims, *found[i])
	}
	slices.SortFunc(v.claims, func(a, b claim) int { return compare(a.Member, b.Member) })
	return v
}

// member returns an incarnation, and whether it is Up or is this node.
func (r roster) member(name string, incarnation uint64) (Member, bool) {
	want := memberKey{name, incarnation}
	if key(r.self) == want {
		return r.self, true
	}
	for _, c := range r.claims[name] {
		if key(c.Member) == want {
			return c.Member, c.up
		}
	}
	return Member{}, false
}

// isUp reports whether m is in the result of r.members().
func (r roster) isUp(m Member) bool {
	known, up := r.member(m.Name, m.Incarnation)
	return up && known == m
}

// members is like View.Members.
func (r roster) members() []Member {
	members := append(make([]Member, 0, 1+len(r.claims)/3), r.self)
	for k, claims := range r.claims {
		for _, c := range claims {
			if c.up && c.Name == k {
				members = append(members, c.Member)
			}
		}
	}
	slices.SortFunc(members, compare)
	return members
}
