package ring

import (
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// core is what the jobs of a Machine share: the time, the effects of a step, and the rings, links and open orders.
type core struct {
	limits     Limits
	newGrantID func() rdma.GrantID
	now, wake  time.Time
	out        []Effect
	lastID     uint64 // of parts and orders

	rings  []*slots
	links  []*link
	orders map[uint64]*order
	lost   []lostEngine // oldest first
}

// link is the newest generation with a node, until it is fenced.
type link struct {
	node        messages.Node
	generation  rdma.Generation
	provider    string
	down        bool // it takes no more writes
	interrupted bool // see Down
	lanes       []*lane
	passed      map[pair]bool // their test writes have arrived intact
}

// order is an Order that its engine has not answered.
type order struct {
	engine messages.Engine
	outbox uint64 // as in Order
	offset uint64 // of its slot
	done   func(error)
}

// lostEngine is an engine whose rooms are about to end. Until then they must take no outbox slot and map no outbox, which nothing would free.
type lostEngine struct {
	engine messages.Engine
	until  time.Time
}

func (c *core) emit(e Effect) { c.out = append(c.out, e) }

func (c *core) wakeBy(t time.Time) {
	if !t.IsZero() && (c.wake.IsZero() || t.Before(c.wake)) {
		c.wake = t
	}
}

func (c *core) newID() uint64 {
	c.lastID++
	return c.lastID
}

func find[T any](all []*T, is func(*T) bool) *T {
	if i := slices.IndexFunc(all, is); i >= 0 {
		return all[i]
	}
	return nil
}

// slotsOf returns the ring or the scratch memory of an engine, or nil.
func (c *core) slotsOf(e messages.Engine) *slots {
	return find(c.rings, func(r *slots) bool { return r.engine == e })
}

func (c *core) ringOf(e messages.Engine) *slots {
	return find(c.rings, func(r *slots) bool { return r.engine == e && !r.scratch })
}

func (c *core) linkOf(n messages.Node) *link {
	return find(c.links, func(l *link) bool { return l.node == n })
}

// give gives an order, and calls done when the engine has answered it.
func (c *core) give(o Order, done func(error)) {
	o.ID = c.newID()
	c.orders[o.ID] = &order{o.Engine, o.Outbox, o.Offset, done}
	c.emit(o)
}

func (c *core) onDone(ev Done) {
	var err error
	if ev.Error != "" {
		err = fmt.Errorf("engine %s could not copy its cache: %s", ev.Engine, messages.CutText(ev.Error, errorBytesMost))
	}
	for _, id := range ev.Orders {
		if o := c.orders[id]; o != nil && o.engine == ev.Engine {
			delete(c.orders, id)
			o.done(err)
		}
	}
}

func (c *core) isLost(e messages.Engine) bool {
	return slices.ContainsFunc(c.lost, func(l lostEngine) bool { return l.engine == e && c.now.Before(l.until) })
}

func generationOf(g *messages.Generation) rdma.Generation {
	return rdma.Generation{Number: g.GetNumber(), Low: g.GetLow(), High: g.GetHigh()}
}

// message returns a message about a part, without a body.
func (k *link) message(grant rdma.GrantID, part uint64) *messages.Ring {
	return &messages.Ring{Generation: messages.GenerationWire(k.generation), Grant: grant[:], Part: part}
}

// addArrival adds arrivals to the count of their stripe. It lists the stripe even if the count is 0.
func addArrival(to []rdma.Arrival, a rdma.Arrival) []rdma.Arrival {
	if i := slices.IndexFunc(to, func(b rdma.Arrival) bool { return b.Stripe == a.Stripe }); i >= 0 {
		to[i].Count += a.Count
		return to
	}
	return append(to, a)
}

func (c *core) hasOrders(outbox uint64) bool {
	for _, o := range c.orders {
		if o.outbox == outbox {
			return true
		}
	}
	return false
}
