package verbs

import (
	"errors"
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
// Register rather than at its first arrival.
func (c *card) addReadBack(r *region) error {
	f := &c.flusher
	f.changing.Lock()
	defer f.changing.Unlock()
	f.regions = append(f.regions, r)
	if b := f.backs[r.deviceKey()]; b != nil && b.key != nil && (b.of.scratch || !r.scratch) {
		return nil
	}
	if err := c.moveReadBack(r.deviceKey(), r); err != nil || c.isDown() != nil { // the test needs a working port
		return err
	}
	return c.flush([]*region{r})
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
	if f.backs[device] = b; r == nil {
		delete(f.backs, device)
	}
	f.mu.Unlock()
	if old != nil && old.key != nil {
		err = errors.Join(err, old.key.deregister())
	}
	return err
}
