package sim

import (
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/kv"
)

// server is the inference engine of one rank. It owns the cache and calls its node.
type server struct {
	place
	sim     *simulation
	name    string
	layout  *kv.Instance
	kv      *kv.Engine
	memory  []byte
	inode   uint64        // identifies the memory
	engine  *attachment   // nil while the server is detached
	earlier []*attachment // detached engines that may still touch the memory
	jobs    []*job        // jobs that hold pages or wait for the node, oldest first

	// Naming engines only.
	pools  []kv.Pool
	spaces []int      // by pool: the index of its pages in free; groups that share memory have the same
	free   [][]uint32 // pages, with the slots last
	twin   *server    // the same server in its other role, which has the same memory and free pages; may be nil
	// spoiled is set if a caller named another request's page and the node could not detect it. The
	// oracle then stops checking this memory.
	spoiled bool
}

func (p *process) newServer(at place) *server {
	l := p.sim.plan.layout(at.instance, p.host.larger)
	s := &server{place: at, sim: p.sim, name: at.String(), layout: l, inode: p.sim.unique()}
	s.kv = &l.Engines[slices.IndexFunc(l.Engines, func(e kv.Engine) bool { return e.Rank == at.rank })]
	s.memory = make([]byte, s.kv.RegionBytes[0])
	if p.sim.plan.naming {
		s.pools = l.Pools(at.rank)
		s.spaces = p.sim.plan.groups(at.instance).spaces(s.pools)
		for _, pool := range s.pools {
			s.free = append(s.free, upTo(pool.Pages))
		}
		s.free = append(s.free, upTo(slots))
	}
	if twin := find(p.servers, func(o *server) bool { return o.place == place{twins[at.instance], at.rank} }); twin != nil {
		s.twin, twin.twin, s.memory, s.inode, s.free = twin, s, twin.memory, twin.inode, twin.free
	}
	return s
}

// pool returns the index of a table's pool.
func (s *server) pool(t kv.PoolTable) int {
	return slices.IndexFunc(s.pools, func(p kv.Pool) bool { return p.ID() == t.ID() })
}

// disconnect fails all jobs. A naming engine keeps their pages until it reconnects.
func (s *server) disconnect() {
	s.engine, s.earlier = nil, append(s.earlier, s.engine)
	for _, j := range slices.Clone(s.jobs) {
		j.end(false)
		if !s.sim.plan.naming {
			j.release()
		}
	}
	s.sim.schedule()
}

// reconnect returns the requests whose pages earlier attachments may still touch, and frees all other pages.
func (s *server) reconnect() (held []engine.Held) {
	for _, e := range s.earlier {
		if e.ring == nil || e.probe != nil { // otherwise only the server itself has touched its pages
			held = append(held, e.open...)
		}
	}
	for _, j := range filter(s.jobs, func(j *job) bool { return indexOf(held, j.handle) < 0 }) {
		j.release()
	}
	return held
}

// onQuiet frees the requests of an earlier attachment.
func (s *server) onQuiet(e *attachment) {
	remove(&s.earlier, e)
	if s.engine != nil {
		for _, h := range e.open {
			s.engine.send(engine.Freed{Handle: h.Handle})
		}
	}
}

func indexOf(all []engine.Held, h engine.Handle) int {
	return slices.IndexFunc(all, func(x engine.Held) bool { return x.Handle == h })
}

// overSocket sends a message between a naming engine and its node.
func (sim *simulation) overSocket(direction *mailbox, handle func()) {
	direction.stall(sim.between(20*time.Microsecond, 120*time.Microsecond))
	if !sim.healed && sim.chance(16) == 0 { // an inference engine polls the socket only between its compute steps
		direction.stall(sim.between(0, 30*time.Millisecond))
	}
	direction.put(handle)
}

// call sends a call of the job to its engine.
func (j *job) call(call engine.Event) {
	e := j.engine
	if !j.sim.plan.naming {
		e.callers[j.request.room] = j
		e.send(call)
		return
	}
	j.sim.overSocket(&e.calls, func() {
		if !e.detached {
			e.track(call)
			e.inbox.put(func() { e.handle(j, call) })
		}
	})
}

// track notes the pages that a call names, as the socket does.
func (e *attachment) track(call engine.Event) {
	switch c := call.(type) {
	case engine.Open:
		e.open = append(e.open, engine.Held{Handle: c.Handle})
	case engine.Receive:
		slots, _ := e.server.layout.Slots(e.id.Rank)
		pages, _ := engine.Holds(e.server.pools, slots, c) // after an error the request is refused and holds nothing
		e.open = append(e.open, engine.Held{Handle: c.Handle, Pages: pages})
	case engine.Chunk:
		if i := indexOf(e.open, c.Handle); i >= 0 {
			e.open[i].Pages = append(e.open[i].Pages, c.Pages...)
		}
	}
}

// handle gives the machine a call. It records only the first caller of a room number, because the machine must refuse later ones.
func (e *attachment) handle(j *job, call engine.Event) {
	if e.callers[j.request.room] == nil {
		e.callers[j.request.room] = j
	}
	e.step(call)
}

// notify passes a notice to a naming engine.
func (e *attachment) notify(notice engine.Notice) {
	if j := e.watcherOf(notice); j != nil {
		if _, hasBegun := notice.(engine.Begun); hasBegun { // the watch has held the number, so no caller has had the room
			delete(e.callers, j.request.room)
		}
		e.sim.overSocket(&e.notices, func() { j.onWatched(notice) })
		return
	}
	switch n := notice.(type) {
	case engine.Granted:
		e.toJob(n.Handle, false, (*job).onGranted)
	case engine.Complete:
		e.toJob(n.Handle, true, func(j *job) { j.onResult(nil, n.Value) })
	case engine.Failed:
		e.toJob(n.Handle, false, func(j *job) { j.onResult(n.Cause, "") })
	case engine.Quiet:
		e.toJob(n.Handle, true, (*job).onQuiet)
	case engine.Begun:
		e.sim.fail("told-twice", "%s gets Begun for handle %d, which is no watch", e.server.name, n.Handle)
	case engine.Offered:
		e.sim.onOffered(n.Room)
	case engine.Broken:
		e.sim.fail("broken", "the node ends its connection with %s: %s", e.server.name, n.Why)
	}
}

// toJob delivers a notice about one request, unless the connection ends first.
func (e *attachment) toJob(h engine.Handle, last bool, handle func(*job)) {
	if i := indexOf(e.open, h); last && i >= 0 {
		e.open = slices.Delete(e.open, i, i+1)
	}
	e.sim.overSocket(&e.notices, func() {
		switch j := find(e.server.jobs, func(j *job) bool { return j.handle == h }); {
		case e.detached:
		case j == nil:
			e.sim.fail("told-twice", "%s gets a notice for handle %d, which has ended", e.server.name, h)
		case last && e.ring != nil:
			e.afterOrders(j, func() { handle(j) })
		default:
			handle(j)
		}
	})
}
