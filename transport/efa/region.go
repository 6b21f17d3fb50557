package efa

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"unsafe"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

// region implements reads.Region.
type region struct {
	owner          *Cards
	address, bytes uint64
	cards          []*card
	registrations  []registration // one for each of cards
	keys           []byte
	turn           atomic.Uint32 // counts the reads into it
	stuck          atomic.Bool   // one of them could not be cancelled

	inUse  sync.RWMutex // shared by reads, so that Close waits for them
	closed bool
}

// Register implements reads.Cards.
func (c *Cards) Register(m *rdma.Memory) reads.Region {
	if !m.Pinned() || len(m.Bytes()) == 0 {
		return nil
	}
	cards, why := c.near(m.Near())
	r, err := c.register(m, cards)
	if err != nil {
		c.logf(verbs.Warn, "EFA refuses memory %q, so its payload takes the socket: %v", m.Name(), err)
		return nil
	}
	c.logf(verbs.Info, "memory %q uses %s: %s", m.Name(), namesOf(cards), why)
	return r
}

// register registers memory with all of the given cards, or with none.
func (c *Cards) register(m *rdma.Memory, cards []*card) (*region, error) {
	r := &region{
		owner: c, address: uint64(uintptr(unsafe.Pointer(&m.Bytes()[0]))), bytes: m.Len(),
		cards: cards, registrations: make([]registration, len(cards)),
	}
	err := inParallel(cards, func(i int, x *card) (err error) {
		r.registrations[i], err = x.register(r.address, r.bytes)
		return err
	})
	if refusal, ok := errors.AsType[*verbs.MemoryError](err); ok {
		refusal.Ports = len(cards)
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	rows := make([]keysRow, len(cards))
	for i, x := range cards {
		rows[i] = keysRow{Card: uint8(x.index), Key: r.registrations[i].remoteKey}
	}
	r.keys = encode(keysHead{Address: r.address, Bytes: r.bytes}, rows)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.regions[r] = true
	return r, nil
}

func (r *region) Keys() []byte { return r.keys }

func (r *region) Close() error {
	r.inUse.Lock()
	defer r.inUse.Unlock()
	if r.closed {
		return nil
	}
	r.closed = true
	r.owner.mu.Lock()
	delete(r.owner.regions, r)
	r.owner.mu.Unlock()
	if r.stuck.Load() {
		// Another ring could get the same address and key, and the read would land there.
		return fmt.Errorf("efa: %d bytes stay registered: %w", r.bytes, reads.ErrStuck)
	}
	return inParallel(r.cards, func(i int, x *card) error {
		if r.registrations[i].mr == nil {
			return nil
		}
		return x.deregister(r.registrations[i])
	})
}
