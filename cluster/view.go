package cluster

import (
	"cmp"
	"slices"
)

// View holds the members as one node sees them. It is immutable: Step returns a new View and the resulting
// events.
//
// Gossip tracks each incarnation under a separate name, so for a while it may
// report clashing incarnations as alive. Two incarnations clash when they
// have the same node name, the same actor address or the same gossip address.
// A contender is a live incarnation that is not Up. It is "held" while it must wait.
// These rules ensure that members that are Up never clash:
//
//  1. A contender that clashes with no member is Up.
//  2. A contender that claims the address of a member (of actors or of gossip) is
//     held until it has answered at that address itself. Then it replaces that member,
//     at once: an address has one process. Advertising an address is not enough to
//     replace a member, because the setting may be wrong. So all nodes come to have the
//     same member at an address, in whatever order they hear of those that claim it.
//  3. Any other contender is held. It comes Up as soon as gossip reports that every
//     member it clashes with has died or left.
//  4. The death of an incarnation that is not Up changes nothing. So a late report
//     of an old incarnation's death does not remove its replacement.
//  5. No node replaces this node itself.
//
// Incarnation numbers come from a clock. They determine only the order in which held contenders are
// considered.
type View struct {
	self   Member
	claims []claim // sorted by name and incarnation; never changed in place
}

// claim is one incarnation that gossip considers alive.
type claim struct {
	Member
	up     bool
	here   bool // not up, and has answered at its gossip address
	actors bool // not up, and has answered at its actor address
}

// Change is an input to Step: Alive, Gone, Answered or AnsweredActors.
type Change interface{ change() }

// Alive reports that gossip considers an incarnation alive.
type Alive struct{ Member Member }

// Gone reports that an incarnation has died or left.
type Gone struct {
	Name        string
	Incarnation uint64
	Reason      Reason // Dead or Left
}

// Answered reports that an incarnation has answered at the gossip address that it claims. See
// View.Claimants.
type Answered struct {
	Name        string
	Incarnation uint64
}

// AnsweredActors is like Answered, for the actor address.
type AnsweredActors struct {
	Name        string
	Incarnation uint64
}

func (Alive) change()          {}
func (Gone) change()           {}
func (Answered) change()       {}
func (AnsweredActors) change() {}

// NewView returns a view without other members.
func NewView(self Member) View { return View{self: self} }

// Step returns the view after a change, and the resulting events in order.
func (v View) Step(change Change) (View, []Event) {
	w := View{v.self, slices.Clone(v.claims)}
	switch c := change.(type) {
	case Alive:
		return w, w.alive(c.Member)
	case Gone:
		return w, w.gone(c)
	case Answered:
		return w, w.answered(c.Name, c.Incarnation, func(c *claim) { c.here = true })
	case AnsweredActors:
		return w, w.answered(c.Name, c.Incarnation, func(c *claim) { c.actors = true })
	}
	panic("cluster: unknown change")
}

func (v *View) alive(m Member) []Event {
	if key(m) == key(v.self) {
		return nil
	}
	at, found := v.find(m.Name, m.Incarnation)
	if !found || v.claims[at].Member != m {
		v.forget(m)
	}
	if !found {
		v.claims = slices.Insert(v.claims, at, claim{Member: m})
		return v.settle(nil)
	}
	old := v.claims[at]
	if old.Member == m {
		return nil
	}
	v.claims[at] = claim{Member: m}
	var events []Event
	if old.up {
		events = append(events, Down{old.Member, Replaced})
	}
	return v.settle(events)
}

// forget discards earlier answers at the addresses of a contender, because another process may be there.
func (v *View) forget(contender Member) {
	for i, c := range v.claims {
		if samePlace(c.Member, contender) {
			v.claims[i].here, v.claims[i].actors = false, false
		}
	}
}

func (v *View) gone(g Gone) []Event {
	at, found := v.find(g.Name, g.Incarnation)
	if !found {
		return nil
	}
	old := v.claims[at]
	v.claims = slices.Delete(v.claims, at, at+1)
	if !old.up {
		return nil // rule 4
	}
	return v.settle([]Event{Down{old.Member, g.Reason}})
}

func (v *View) answered(name string, incarnation uint64, note func(*claim)) []Event {
	at, found := v.find(name, incarnation)
	if !found || v.claims[at].up {
		return nil
	}
	note(&v.claims[at])
	return v.settle(nil)
}

// settle admits the claims that may be Up, highest incarnation first. It terminates because each admission
// consumes an answer or adds a member.
func (v *View) settle(events []Event) []Event {
	order := make([]int, len(v.claims))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int {
		return cmp.Compare(v.claims[b].Incarnation, v.claims[a].Incarnation)
	})
	for raised := true; raised; {
		raised = false
		for _, i := range order {
			if v.claims[i].up {
				continue
			}
			replaced, ok := v.replaces(v.claims[i])
			if !ok {
				continue
			}
			for _, j := range replaced {
				v.claims[j] = claim{Member: v.claims[j].Member}
				events = append(events, Down{v.claims[j].Member, Replaced})
			}
			v.claims[i] = claim{Member: v.claims[i].Member, up: true}
			events = append(events, Up{v.claims[i].Member})
			raised = true
		}
	}
	return events
}

// replaces reports whether a claim may be Up, and which members it would replace.
func (v *View) replaces(contender claim) (replaced []int, ok bool) {
	m := contender.Member
	if clash(m, v.self) {
		return nil, false
	}
	for j, c := range v.claims {
		if !c.up || !clash(m, c.Member) {
			continue
		}
		if !contender.provenAgainst(c.Member) {
			return nil, false
		}
		replaced = append(replaced, j)
	}
	return replaced, true
}

// provenAgainst reports whether a claim has answered at an address that the other one claims too.
func (c claim) provenAgainst(other Member) bool {
	return c.here && sameGossip(c.Member, other) || c.actors && c.Address == other.Address
}

// Members returns the members that are Up, including this node, sorted by name.
func (v View) Members() []Member {
	members := []Member{v.self}
	for _, c := range v.claims {
		if c.up {
			members = append(members, c.Member)
		}
	}
	slices.SortFunc(members, compare)
	return members
}

// Held returns the live incarnations that are not Up, sorted by name and incarnation.
func (v View) Held() []Member {
	var members []Member
	for _, c := range v.claims {
		if !c.up {
			members = append(members, c.Member)
		}
	}
	return members
}

// Claimants returns the held incarnations that claim the address of a member, sorted by name and
// incarnation. The caller should probe each at that address: see Answered.
func (v View) Claimants() []Member {
	return slices.DeleteFunc(v.Held(), func(m Member) bool { return len(v.Rivals(m)) == 0 })
}

// Rivals returns the members whose address m claims, including this node, sorted by name.
func (v View) Rivals(m Member) []Member {
	return slices.DeleteFunc(v.Against(m), func(other Member) bool { return !samePlace(m, other) })
}

// Against returns the members that clash with m, sorted by name.
func (v View) Against(m Member) []Member {
	var members []Member
	for _, other := range v.Members() {
		if key(other) != key(m) && clash(m, other) {
			members = append(members, other)
		}
	}
	return members
}

func (v *View) find(name string, incarnation uint64) (int, bool) {
	return slices.BinarySearchFunc(v.claims, Member{Name: name, Incarnation: incarnation},
		func(c claim, m Member) int { return compare(c.Member, m) })
}

func compare(a, b Member) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Incarnation, b.Incarnation))
}

type memberKey struct {
	name        string
	incarnation uint64
}

func key(m Member) memberKey { return memberKey{m.Name, m.Incarnation} }

func clash(a, b Member) bool { return a.Name == b.Name || samePlace(a, b) }

func samePlace(a, b Member) bool { return a.Address == b.Address || sameGossip(a, b) }

func sameGossip(a, b Member) bool { return a.Gossip != "" && a.Gossip == b.Gossip }
