package named

import (
	"sync"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/engine/sums"
	"kvferry/node"
	"kvferry/transport/rdma"
)

// Ring is the memory through which an engine copies its cache. The caller closes it after the engine's Detach.
type Ring struct {
	Memory    *node.Memory // whole slots
	SlotBytes uint64

	// Probe is set if the engine exports its cache. It has ring.TestWriteBytes for each slot. The memfds then pose as
	// dma-bufs, which only a simulated card accepts.
	Probe *node.Memory

	GPU *GPU // nil if the engine has no outboxes
}

// export returns memory as that of a device.
func export(memory []*node.Memory) (all []*node.Memory, err error) {
	address := uint64(1) << 40
	for _, m := range memory {
		d, err := rdma.NewDeviceMemory(m.Name(), rdma.DMABuf{File: m.File(), Addr: address, Bytes: m.Len()})
		if err != nil {
			return nil, err
		}
		d.SetNear(m.Near())
		if m.Ordered() {
			d.SetOrdered()
		}
		all, address = append(all, d), address+1<<40
	}
	return all, nil
}

// copier carries out orders in a goroutine. Other notices wait behind the earlier orders.
type copier struct {
	engine    *Engine
	ring      *node.Memory
	slotBytes uint64
	gpu       *GPU

	mu       sync.Mutex
	queue    []func()
	running  bool
	stopped  bool
	outboxes map[uint64]*node.Memory // by their Map; nil once the attachment has ended
}

func (c *copier) put(notice engine.Notice) {
	c.later(func() {
		cache := func(region uint64) []byte { return c.engine.memory[region].Bytes() }
		switch o := notice.(type) {
		case engine.Order:
			slots := c.slotsOf(o)
			if slots == nil {
				c.engine.attached.Send(engine.Done{Orders: []uint64{o.ID}, Error: "its outbox is not mapped"})
				return
			}
			if o.Outbox != 0 && c.gpu.Copying != nil {
				c.gpu.Copying(slots.Bytes()[o.Offset:][:o.Bytes])
			}
			(*ring.Order)(&o).Apply(cache, slots.Bytes())
			c.engine.attached.Send(engine.Done{Orders: []uint64{o.ID}})
		case engine.Map:
			go c.onMap(o)
		case engine.Unmap:
			c.unmap(o.ID)
		case engine.SumOrder:
			if c.gpu != nil && c.gpu.Summing != nil {
				c.gpu.Summing()
			}
			c.engine.attached.Send(engine.Done{Sums: []sums.Answer{(*sums.Order)(&o).Apply(cache)}})
		default:
			c.engine.notify(notice)
		}
	})
}

func (c *copier) later(work func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = append(c.queue, work)
	c.startLocked()
}

func (c *copier) startLocked() {
	if !c.running {
		c.running = true
		go func() {
			for work := c.next(); work != nil; work = c.next() {
				work()
			}
		}()
	}
}

func (c *copier) next() (work func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = len(c.queue) > 0 && !c.stopped
	if c.running {
		work, c.queue = c.queue[0], c.queue[1:]
	}
	return work
}

// Stop makes an engine that has a ring leave its orders unanswered, or go on with them.
func (e *Engine) Stop(stopped bool) {
	e.copier.mu.Lock()
	defer e.copier.mu.Unlock()
	e.copier.stopped = stopped
	e.copier.startLocked()
}

// afterOrders calls f when the orders so far have ended.
func (e *Engine) afterOrders(f func()) {
	if e.copier == nil {
		f()
		return
	}
	e.copier.later(f)
}
