package verbs

import (
	"math"
	"runtime"
	"slices"
	"syscall"
	"time"
)

// open implements fabric for the devices that the pod was given.
func (h *Host) open(device string, port int) (nic, error) {
	i := slices.IndexFunc(h.ports[:], func(p *sitePort) bool { return p.device == device })
	if i < 0 || slices.Contains(h.Lacks, i) {
		return nil, &CallError{Call: "ibv_open_device", Device: device, Err: syscall.ENODEV}
	}
	n, err := h.site.soft.open(h.ports[i].name(), port)
	if err != nil {
		return nil, err
	}
	defer h.site.lock()()
	n.(*softNIC).prompt = h.Hopper && !h.Late
	return &siteCard{nic: n, site: h.site, port: h.ports[i]}, nil
}

// siteCard adds the refusals and the delays of a real card to a softNIC.
type siteCard struct {
	nic
	site *Site
	port *sitePort
}

func (c *siteCard) register(w window, x access) (registration, error) {
	unlock := c.site.lock()
	if w.dmabuf < 0 {
		gpu, isRing := c.site.rings[w.addr]
		unlock()
		if isRing && c.port.host.RingsOnlyOwn && gpu != c.port.rail {
			return nil, &MemoryError{Device: c.port.device, Bytes: w.bytes, Limit: math.MaxUint64, Err: syscall.ENOMEM}
		}
		return c.nic.register(w, x)
	}
	gpu, known := c.site.gpus[c.site.inode(w.dmabuf)]
	unlock()
	if !known || !c.port.host.Accepts(c.port.rail, gpu) {
		return nil, &MemoryError{Device: c.port.device, Bytes: w.bytes, DMABuf: true, Err: syscall.EOPNOTSUPP}
	}
	r, err := c.nic.register(w, x)
	if err == nil {
		defer c.site.lock()()
		key, _ := r.keys()
		c.site.keys[key] = gpu
	}
	return r, err
}

// command takes the time of a firmware command.
func (c *siteCard) command(d time.Duration) {
	if c.site.wiring.SetUp {
		c.port.commands <- struct{}{}
		time.Sleep(d)
		<-c.port.commands
	}
}

// queue makes a queue pair. Nothing that a loopback queue pair does takes time: the flusher holds a mutex
// meanwhile, and virtual time stands still while a goroutine waits for a mutex.
func (c *siteCard) queue(want queueSize) (queue, error) {
	loop := want.Receives == 1
	if !loop {
		c.command(createTime)
	}
	q, err := c.nic.queue(want)
	if err != nil {
		return nil, err
	}
	return &siteQueue{softQueue: q.(*softQueue), card: c, loop: loop}, nil
}

type siteQueue struct {
	*softQueue
	card *siteCard
	loop bool
}

// accept resolves the peer's address, as the kernel does on RoCE.
func (q *siteQueue) accept(l *link) error {
	if q.loop && slices.Contains(q.card.port.host.Loopless, q.card.port.rail) {
		return q.call("ibv_modify_qp to RTR", syscall.ETIMEDOUT)
	}
	if q.loop {
		return q.softQueue.accept(l)
	}
	s, own := q.card.site, *l
	unlock := s.lock()
	var peer *sitePort
	for _, p := range s.ports {
		if p.address(false).As16() == l.Remote {
			peer = p
		}
	}
	passes := peer != nil && s.passesLocked(q.card.port, peer)
	unlock()
	switch infiniBand := s.wiring.Plan == OneInfiniBand; {
	case infiniBand && peer != nil && peer.lid() != l.RemoteLID:
		own.Remote = [16]byte{} // switches forward by LID
	case !infiniBand && !passes && s.wiring.Crossing == Unresolved:
		time.Sleep(resolveTime)
		return q.call("ibv_modify_qp to RTR", syscall.ETIMEDOUT)
	}
	q.card.command(connectTime)
	return q.softQueue.accept(&own)
}

// write fails the test if a chunk enters a queue pair from which no packet has crossed yet.
func (q *siteQueue) write(rows []row, id uint64, imm *uint32) (int, error) {
	unlock := q.lock()
	crossed := q.taken > 0
	unlock()
	if imm != nil && !crossed {
		q.card.site.t.Errorf("%s: a chunk is posted to a queue pair that has completed no request", q.nic.name)
	}
	return q.softQueue.write(rows, id, imm)
}

// poll takes time if it finds nothing, because a caller that spins on the clock would stop virtual time.
func (q *siteQueue) poll(to []completion) ([]completion, error) {
	got, err := q.softQueue.poll(to)
	switch {
	case len(got) > len(to):
	case q.loop:
		runtime.Gosched()
	default:
		time.Sleep(spinDefault)
	}
	return got, err
}

// KeepBusy makes a card's firmware do other work for a while, such as the queue pairs of other links.
func (h *Host) KeepBusy(rail int, d time.Duration) {
	h.ports[rail].commands <- struct{}{}
	time.AfterFunc(d, func() { <-h.ports[rail].commands })
}
