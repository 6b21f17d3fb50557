package verbs

import (
	"fmt"
	"slices"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs/control"
)

// card is an open port of a local RDMA device.
type card struct {
	// Constant after Listen.
	provider *Provider
	index    int
	device   string
	port     int
	nic      nic
	limits   Limits
	ethernet bool
	gone     chan struct{} // closed when listen returns
	flusher  flusher       // has its own lock, which is taken before provider.mu

	// Guarded by provider.mu.
	choice Choice
	down   string // why the port is unusable; "" if it is usable
	dead   bool   // the device has failed permanently
}

func (c *card) name() string { return fmt.Sprintf("%s:%d", c.device, c.port) }

// openCards opens the ports that Choose selects.
func (p *Provider) openCards() error {
	devices, err := Devices(p.config.Sysfs)
	if err != nil {
		return err
	}
	chosen, passed, err := Choose(devices, p.config.Devices)
	if err != nil {
		return fmt.Errorf("verbs: %w", err)
	}
	for _, x := range passed {
		p.config.Log(Debug, fmt.Sprintf("%s is not used: %s", x.Name, x.Why))
	}
	switch {
	case len(chosen) == 0 && len(passed) == 0:
		return ErrNoDevice
	case len(chosen) == 0:
		return fmt.Errorf("verbs: no port can be used: %s: %s", passed[0].Name, passed[0].Why)
	case len(chosen) > cardsMax:
		return fmt.Errorf("verbs: %d ports are active, want at most %d: name those to use", len(chosen), cardsMax)
	}
	if p.fabric == nil {
		if p.fabric, err = openFabric(); err != nil {
			return err
		}
	}
	for i, x := range chosen {
		n, err := p.fabric.open(x.Device.Name, x.Port.Number)
		if err != nil {
			return err
		}
		c := &card{
			provider: p, index: i, device: x.Device.Name, port: x.Port.Number, nic: n, limits: n.limits(),
			ethernet: x.Port.Link == Ethernet, choice: x, gone: make(chan struct{}),
		}
		p.cards = append(p.cards, c)
		p.config.Log(Info, fmt.Sprintf("%s is used, MTU %d: %s", c.name(), c.limits.MTU, x.Why))
		if c.limits.MTU < 1024 {
			p.config.Log(Warn, fmt.Sprintf("%s has an MTU of %d for RDMA, want at least 1024: raise the MTU of its network interface", c.name(), c.limits.MTU))
		}
		go c.listen()
	}
	return nil
}

// rails describes the cards to peers.
func (p *Provider) rails() (rails []*control.Rail) {
	for _, c := range p.cards {
		rails = append(rails, &control.Rail{
			Name: c.name(), Link: uint32(c.choice.Port.Link), Type: uint32(c.choice.GID.Type), Gid: slices.Clone(c.choice.GID.Addr[:]),
		})
	}
	return rails
}

// listen handles the device's events until the device is closed.
func (c *card) listen() {
	defer close(c.gone)
	for {
		ev, err := c.nic.next()
		if err != nil {
			c.onEventError(err)
			return
		}
		c.on(ev)
	}
}

// onEventError logs that device events can no longer be read, unless the provider is closing.
func (c *card) onEventError(err error) {
	p := c.provider
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.core.Closed {
		p.config.Log(Warn, fmt.Sprintf("%s: cannot read device events, so port and queue pair events will be missed: %v", c.name(), err))
	}
}

// on handles a device event. It aborts the affected stripes, because a failed queue pair, port
// or device may never complete their requests.
func (c *card) on(ev deviceEvent) {
	why := fmt.Errorf("verbs: %s: %s", c.name(), ev.text)
	ours := ev.port == 0 || ev.port == c.port
	var choice *Choice
	var lost error
	if ev.kind == eventPort && ours {
		choice, lost = c.check()
	}
	p := c.provider
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case ev.kind == eventQueue:
		c.abortLocked(why, func(st *stripe) bool { return st.queue.number() == ev.queue })
	case ev.kind == eventDevice:
		c.down, c.dead = ev.text, true
		c.abortLocked(why, func(*stripe) bool { return true })
	case ev.kind == eventPortDown && ours:
		c.down = ev.text
		c.abortLocked(why, func(*stripe) bool { return true })
	case ev.kind == eventPort && ours && lost != nil:
		if c.down == lost.Error() {
			c.recheckLaterLocked(ev)
			return // already logged
		}
		c.down = lost.Error()
		c.recheckLaterLocked(ev)
		c.abortLocked(fmt.Errorf("%w: %w", why, lost), func(*stripe) bool { return true })
	case ev.kind == eventPort && ours && !c.dead:
		old := c.choice.GID
		c.down, c.choice = "", *choice
		if old.Index != choice.GID.Index || old.Addr != choice.GID.Addr {
			p.config.Log(Info, fmt.Sprintf("%s has a new address: %s", c.name(), choice.Why))
		}
		c.abortLocked(fmt.Errorf("%w: its address %s has changed", why, old), func(st *stripe) bool {
			return st.gid.Index != choice.GID.Index || st.gid.Addr != choice.GID.Addr
		})
	}
	if ev.kind != eventOther && ours {
		p.config.Log(Warn, why.Error())
	}
}

// recheckLaterLocked handles a port event again later. sysfs can lag behind the event, and no
// second event may come.
func (c *card) recheckLaterLocked(ev deviceEvent) {
	p := c.provider
	if p.core.Closed {
		return
	}
	p.core.Running.Go(func() {
		select {
		case <-time.After(portRecheck):
			c.on(ev)
		case <-p.core.Context.Done():
		}
	})
}

// check reads sysfs and chooses the port's address again.
func (c *card) check() (*Choice, error) {
	devices, err := Devices(c.provider.config.Sysfs)
	if err != nil {
		return nil, err
	}
	pick := Pick{Device: c.device, Port: c.port, GID: -1}
	for _, x := range c.provider.config.Devices {
		if x.Device == c.device && (x.Port == 0 || x.Port == c.port) {
			pick.GID = x.GID
		}
	}
	chosen, _, err := Choose(devices, []Pick{pick})
	if err != nil {
		return nil, err
	}
	return &chosen[0], nil
}

// abortLocked aborts the card's stripes that match.
func (c *card) abortLocked(why error, match func(*stripe) bool) {
	for _, s := range c.provider.core.Sessions {
		for _, st := range s.stripes {
			if st.card == c && match(st) {
				st.abortLocked(why)
			}
		}
	}
}

// nearest returns the bit set of the cards nearest to m.
func (p *Provider) nearest(m *rdma.Memory) (uint64, error) {
	n := m.Near()
	set := uint64(0)
	if len(n.Devices) > 0 {
		for _, name := range n.Devices {
			named := p.cardsNamed(name)
			if named == 0 {
				return 0, fmt.Errorf("verbs: memory %q should be near %q, which is not in use; the ports in use are %s", m.Name(), name, joined(p.cards, (*card).name))
			}
			set |= named
		}
		return set, nil
	}
	if n.PCI == "" && n.NUMA == nil {
		return p.allCards(), nil
	}
	place := Place{NUMA: -1}
	if n.PCI != "" {
		place.Path, place.NUMA = PCIPath(p.config.Sysfs, n.PCI), PCINode(p.config.Sysfs, n.PCI)
		if place.Path == "" {
			return 0, fmt.Errorf("verbs: memory %q should be near %q, which is not the address of a PCI device here", m.Name(), n.PCI)
		}
	}
	if n.NUMA != nil {
		place.NUMA = *n.NUMA
	}
	choices := make([]Choice, len(p.cards))
	p.mu.Lock()
	for i, c := range p.cards {
		choices[i] = c.choice
	}
	p.mu.Unlock()
	near, why := Near(choices, place)
	for _, x := range near {
		set |= p.cardsNamed(x.Name())
	}
	p.config.Log(Info, fmt.Sprintf("memory %q uses %s: %s", m.Name(), joined(near, Choice.Name), why))
	return set, nil
}

// cardsNamed returns the bit set of the cards that match DEVICE or DEVICE:PORT.
func (p *Provider) cardsNamed(name string) (set uint64) {
	for _, c := range p.cards {
		if name == c.device || name == c.name() {
			set |= 1 << c.index
		}
	}
	return set
}

// allCards returns the bit set of all cards.
func (p *Provider) allCards() uint64 { return 1<<len(p.cards) - 1 }
