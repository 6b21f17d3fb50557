package verbs

import (
	"errors"
	"fmt"
	"slices"
)

// deviceKey identifies a GPU. Memory whose GPU is unknown counts as a GPU of its own.
type deviceKey struct {
	pci    string
	region *region
}

func (r *region) deviceKey() deviceKey {
	if r.pci != "" {
		return deviceKey{pci: r.pci}
	}
	return deviceKey{region: r}
}

// sharesDevice reports whether two regions are known to lie on one device. A read then flushes the writes to both.
func (r *region) sharesDevice(other *region) bool { return r.deviceKey() == other.deviceKey() }

// readBack is a card's strictly ordered key for a few bytes of a GPU.
type readBack struct {
	of   *region // holds them
	addr uint64
	key  registration // nil if the card has refused
}

// addReadBack makes sure that the card can flush a region's GPU. It tests each new key, so that unreadable memory fails in
// Register rather than at its first arrival. Only ordered memory may do without loopback.
func (c *card) addReadBack(r *region) error {
	f := &c.flusher
	f.changing.Lock()
	defer f.changing.Unlock()
	known := slices.IndexFunc(f.regions, func(x *region) bool { return x.sharesDevice(r) && x.loopless[c.index] != nil })
	f.regions = append(f.regions, r)
	if known >= 0 { // a test that fails takes seconds
		return r.doWithoutLoop(c, f.regions[known].loopless[c.index])
	}
	if b := f.backs[r.deviceKey()]; b != nil && b.key != nil && (b.of.scratch || !r.scratch) {
		return nil
	}
	if err := c.moveReadBack(r.deviceKey(), r); err != nil {
		return err
	}
	if c.isDown() != nil { // the test needs a working port
		f.untested = true
		return nil
	}
	err := c.flush([]*region{r})
	if !errors.As(err, new(noLoop)) || !r.ordered {
		return err
	}
	c.provider.config.Log(Warn, fmt.Sprintf("%s has no loopback, so it does not flush its writes to GPU %s. Only verified pairs go direct: %v", c.name(), r.pci, errors.Unwrap(err)))
	return r.doWithoutLoop(c, err)
}

// testLate makes up for the tests that addReadBack has left out, before the port is used as u. If the card cannot flush,
// all GPUs that rely on that do without the card. Sessions that have announced their keys end, so that the peers learn it.
func (c *card) testLate(u usable) {
	f, p := &c.flusher, c.provider
	f.changing.Lock()
	defer f.changing.Unlock()
	regions := slices.DeleteFunc(slices.Clone(f.regions), func(r *region) bool { return r.loopless[c.index] != nil })
	if !f.untested || len(regions) == 0 {
		return
	}
	f.untested = false
	err := c.readOnce(u, regions)
	if err == nil {
		return
	}
	err = c.unreadable(err)
	p.config.Log(Warn, fmt.Sprintf("the GPUs that are attached do without %s: %v", c.name(), err))
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, r := range p.memory {
		if !slices.Contains(regions, r) {
			continue
		}
		r.refused |= 1 << c.index
		for _, s := range p.core.Sessions {
			if s.announced[id] {
				s.FailLocked(err)
			}
		}
	}
}

// readOnce reads the regions back through a loop of its own.
func (c *card) readOnce(u usable, regions []*region) error {
	f := &c.flusher
	f.mu.Lock()
	defer f.mu.Unlock()
	l, err := c.newLoop(u)
	if err != nil {
		return err
	}
	err = l.read(c, regions)
	f.ended = append(f.ended, l)
	f.destroyEnded()
	return err
}

// doWithoutLoop notes that a card does not flush the region. It returns why if the region needs that.
func (r *region) doWithoutLoop(c *card, why error) error {
	if !r.ordered {
		return why
	}
	r.loopless[c.index] = why
	return nil
}

// isUnflushed reports whether some card does not flush the region.
func (r *region) isUnflushed() bool {
	return slices.ContainsFunc(r.loopless, func(why error) bool { return why != nil })
}

// removeReadBack ends the card's use of a region for flushes, after any flush in progress.
func (c *card) removeReadBack(r *region) error {
	f := &c.flusher
	f.changing.Lock()
	defer f.changing.Unlock()
	f.regions = slices.DeleteFunc(f.regions, func(x *region) bool { return x == r })
	if b := f.backs[r.deviceKey()]; b == nil || b.of != r {
		return nil
	}
	var heir *region
	for _, x := range f.regions {
		if x.sharesDevice(r) && (heir == nil || !heir.scratch) {
			heir = x
		}
	}
	return c.moveReadBack(r.deviceKey(), heir)
}

// moveReadBack replaces a GPU's key by one for bytes of r, or by none if r is nil.
func (c *card) moveReadBack(device deviceKey, r *region) (err error) {
	b := &readBack{of: r}
	if r != nil {
		w := r.window(0, min(flushBytes, r.bytes))
		if r.scratch {
			w = r.window(r.bytes-1, 1)
		}
		b.addr = w.addr
		b.key, err = c.nic.register(w, access{read: true, remote: r.scratch})
	}
	f := &c.flusher
	f.mu.Lock()
	old := f.backs[device]
	if f.backs == nil {
		f.backs = map[deviceKey]*readBack{}
	}
	f.backs[device] = b
	if r == nil {
		delete(f.backs, device)
	}
	f.mu.Unlock()
	if old != nil && old.key != nil {
		err = errors.Join(err, old.key.deregister())
	}
	return err
}
