package verbs

import (
	"fmt"
	"runtime"
	"slices"

	"kvferry/transport/rdma"
)

// place says how well each card of one node reaches some memory. In each set, bit i stands for card i.
type place struct {
	near    uint64 // the nearest cards, or the GPU's own among them
	next    uint64 // the nearest after those
	refused uint64 // cards that have no key for the memory
	far     uint64 // cards whose use is reported, because they are far from the memory's GPU
	nearest uint64 // near, and the cards that are just as near but belong to other GPUs; known only locally

	nearOnly bool // only the nearest cards have a key, and a ring stands in for the others
	guessed  bool // no card is named, and none shares a switch with the GPU; known only locally
}

// The distances between a card and memory.
const (
	isNear = iota
	isNext
	isOther
	distances
)

// distance returns how far a card is from the memory. Without near cards, all count as near.
func (p place) distance(card int) int {
	switch {
	case p.near == 0 || has(p.near, card):
		return isNear
	case has(p.next, card):
		return isNext
	}
	return isOther
}

// and returns the place of memory that lies in both places.
func (p place) and(q place) place {
	both := place{refused: p.refused | q.refused, far: p.far | q.far, nearOnly: p.nearOnly || q.nearOnly}
	switch {
	case p.near == 0:
		both.near, both.next = q.near, q.next
	case q.near == 0:
		both.near, both.next = p.near, p.next
	default:
		both.near, both.next = p.near&q.near, p.next&q.next
	}
	return both
}

// best returns the nearest of the cards in up that have a key.
func (p place) best(up uint64) (cards []int) {
	least := distances
	for i := range cardsMax {
		if !has(up&^p.refused, i) {
			continue
		}
		if d := p.distance(i); d < least {
			least, cards = d, []int{i}
		} else if d == least {
			cards = append(cards, i)
		}
	}
	return cards
}

func has(set uint64, card int) bool { return set&(1<<card) != 0 }

// locate finds the cards that are near to memory.
func (p *Provider) locate(m *rdma.Memory) (at place, err error) {
	n := m.Near()
	for _, name := range n.Devices {
		named := p.cardsNamed(name)
		if named == 0 {
			p.warnOfUnused(name)
		}
		at.near |= named
	}
	at.nearest = at.near
	if n.PCI == "" && n.NUMA == nil {
		return at, nil
	}
	where := Place{NUMA: -1}
	if n.PCI != "" {
		where.Path, where.NUMA = PCIPath(p.config.Sysfs, n.PCI), PCINode(p.config.Sysfs, n.PCI)
		if where.Path == "" && at.near == 0 && m.Device() != nil {
			return at, fmt.Errorf("verbs: memory %q should be near %q, which is not the address of a PCI device here", m.Name(), n.PCI)
		}
	}
	if n.NUMA != nil {
		where.NUMA = *n.NUMA
	}
	choices := make([]Choice, len(p.cards))
	p.mu.Lock()
	for i, c := range p.cards {
		choices[i] = c.choice
	}
	p.mu.Unlock()
	if at.near == 0 {
		var gpus []Place
		if m.Exports() != nil { // a ring is in host memory, to which the cards are all equally near
			gpus = gpusToPair(p.config.Sysfs, runtime.GOARCH)
		}
		nearest, _ := Near(choices, where)
		near, why := preferred(choices, gpus, where)
		at.near, at.nearest = p.cardsOf(near), p.cardsOf(nearest)
		at.guessed = n.PCI != "" && !slices.ContainsFunc(choices, func(x Choice) bool { return x.Device.SharesSwitch(where) })
		p.config.Log(Info, fmt.Sprintf("memory %q uses %s: %s", m.Name(), joined(near, Choice.Name), why))
	}
	next, _ := Near(slices.DeleteFunc(slices.Clone(choices), func(x Choice) bool { return at.near&p.cardsNamed(x.Name()) != 0 }), where)
	at.next = p.cardsOf(next)
	for i, x := range choices {
		otherSocket := where.NUMA >= 0 && x.Device.NUMA >= 0 && x.Device.NUMA != where.NUMA && sharedPath(x.Device.Path, where.Path) == 0
		if n.PCI != "" && (!has(at.nearest, i) || otherSocket) {
			at.far |= 1 << i
		}
	}
	return at, nil
}

// warnOfUnused warns once of a name that matches no card. It is no error: an engine's mapping may be meant for another library.
func (p *Provider) warnOfUnused(name string) {
	_, warned := p.unused.LoadOrStore(name, true)
	if !warned {
		p.config.Log(Warn, fmt.Sprintf("memory should be near %q, which is not in use, so other NICs carry it; want one of %s, or add it to rdma-device",
			name, joined(p.cards, (*card).name)))
	}
}

// cardsNamed returns the bit set of the cards that match DEVICE, DEVICE:PORT or a PCI address.
func (p *Provider) cardsNamed(name string) (set uint64) {
	for _, c := range p.cards {
		if name == c.device || name == c.name() || c.pci != "" && pciAddress(name) == c.pci {
			set |= 1 << c.index
		}
	}
	return set
}

// cardsOf returns the bit set of some ports.
func (p *Provider) cardsOf(choices []Choice) (set uint64) {
	for _, x := range choices {
		set |= p.cardsNamed(x.Name())
	}
	return set
}

// cardsLocked returns the bit set of the cards that match.
func (p *Provider) cardsLocked(match func(*card) bool) (set uint64) {
	for _, c := range p.cards {
		if match(c) {
			set |= 1 << c.index
		}
	}
	return set
}

// allCards returns the bit set of all cards.
func (p *Provider) allCards() uint64 { return 1<<len(p.cards) - 1 }
