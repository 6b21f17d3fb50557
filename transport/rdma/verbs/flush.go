package verbs

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"kvferry/transport/rdma"
)

// flusher ensures that a GPU or similar device sees the bytes that a card wrote to its memory.
//
// The host may see a completion before a GPU sees the bytes. (CUDA reports such a GPU as
// CU_GPU_DIRECT_RDMA_WRITES_ORDERING_NONE.) A PCIe read cannot overtake earlier writes, so the
// card reads one byte back through a loopback queue pair, as NCCL does. That costs a few
// microseconds per batch of arrivals. On AMD's GPUs a read alone has proved too weak, so the card
// first writes that byte with strict ordering, as RCCL does.
type flusher struct {
	changing sync.Mutex              // held while keys are replaced; it is taken before mu
	regions  []*region               // the card's device memory, oldest first
	backs    map[deviceKey]*readBack // written under both locks
	untested bool                    // it got a key while its port was down

	mu    sync.Mutex // held while the card reads
	loop  *loop      // created on demand
	ended []*loop    // failed loops that are not yet destroyed
}

// loop is a queue pair connected to itself, with the buffer that it reads into.
type loop struct {
	queue   queue // nil once destroyed
	memory  *rdma.Memory
	landing registration
	ids     uint64
}

// noLoop is the error of a card whose packets do not reach itself. Other errors of a flush may be the GPU's.
type noLoop struct{ error }

func (e noLoop) Unwrap() error { return e.error }

// flush waits until the card's earlier writes to the given device regions are visible.
func (c *card) flush(regions []*region) error {
	regions = slices.DeleteFunc(slices.Clone(regions), func(r *region) bool { return has(r.unasked, c.index) || r.loopless[c.index] != nil })
	if len(regions) == 0 {
		return nil
	}
	f := &c.flusher
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		// If an existing loop fails, retry once with a new one: the port's address may have
		// changed.
		fresh := f.loop == nil
		if fresh {
			f.destroyEnded()
			// Fail fast if the port is down. Each lost stripe flushes (see settle) before it tells the
			// peer that its end is destroyed. Those flushes would time out one after another, and the
			// peer waits only for GoneTimeout.
			if err := c.isDown(); err != nil {
				return c.unreadable(err)
			}
			c.provider.mu.Lock()
			u := c.usable
			c.provider.mu.Unlock()
			l, err := c.newLoop(u)
			if err != nil {
				return c.unreadable(err)
			}
			f.loop = l
		}
		err := f.loop.read(c, regions)
		if err == nil {
			return nil
		}
		f.ended = append(f.ended, f.loop)
		f.loop = nil
		f.destroyEnded()
		if fresh {
			return c.unreadable(err)
		}
	}
}

func (c *card) unreadable(err error) error {
	return fmt.Errorf("verbs: %s cannot read device memory back, so received bytes may not be visible: %w", c.name(), err)
}

// isDown returns an error if the port is down.
func (c *card) isDown() error {
	c.provider.mu.Lock()
	defer c.provider.mu.Unlock()
	if c.down == "" {
		return nil
	}
	return fmt.Errorf("the port is down: %s", c.down)
}

// newLoop makes a queue pair and connects it to itself.
func (c *card) newLoop(u usable) (*loop, error) {
	p := c.provider
	gid, lid, partition, mtu := u.choice.GID, u.choice.Port.LID, u.partition, u.mtu
	l := &loop{}
	var err error
	if l.memory, err = rdma.NewMemory("verbs-flush", flushBytes); err != nil {
		return nil, err
	}
	l.landing, err = c.nic.register(window{addr: addressOf(l.memory), bytes: flushBytes, dmabuf: -1}, access{})
	if err == nil {
		l.queue, err = c.nic.queue(queueSize{Sends: flushRegions, Receives: 1, Pieces: 1, Chain: flushRegions})
	}
	if err == nil {
		k := &link{
			Port: c.port, Partition: partition, Local: gid, Remote: gid.Addr, RemoteLID: lid, Global: true, MTU: mtu, Loop: true,
			RemoteNumber: l.queue.number(), Timeout: uint8(p.config.Timeout), Retries: uint8(p.config.Retries), RNRRetries: rnrRetries,
		}
		if err = l.queue.accept(k); err == nil {
			err = l.queue.send(k)
		}
		if err != nil {
			err = noLoop{err}
		}
	}
	if err != nil {
		c.flusher.ended = append(c.flusher.ended, l)
		c.flusher.destroyEnded()
		return nil, err
	}
	return l, nil
}

// read reads one byte of each device that still has memory registered with the card.
func (l *loop) read(c *card, regions []*region) error {
	key, _ := l.landing.keys()
	own := []piece{{addr: addressOf(l.memory), length: 1, lkey: key}}
	var backs []*readBack
	for _, r := range regions {
		switch b := c.flusher.backs[r.deviceKey()]; {
		case b == nil || slices.Contains(backs, b):
		case b.key == nil:
			return fmt.Errorf("it has no key for %s", r.pci)
		default:
			backs = append(backs, b)
		}
	}
	for some := range slices.Chunk(backs, max(min(l.queue.size().Sends, flushRegions)/2, 1)) {
		var writes, reads []row
		for _, b := range some {
			_, back := b.key.keys()
			if reads = append(reads, row{pieces: own, remote: b.addr, rkey: back}); b.of.scratch {
				writes = append(writes, reads[len(reads)-1])
			}
		}
		if len(writes) > 0 {
			l.ids += 2
			if _, err := l.queue.write(writes, l.ids, nil); err != nil {
				return err
			}
		}
		l.ids += 2
		if _, err := l.queue.read(reads, l.ids); err != nil {
			return err
		}
		if err := l.await(c, l.ids+1); err != nil {
			return err
		}
	}
	return nil
}

// await waits until request id and all earlier requests have completed. As in drain, only a poll that began after the
// timeout ends the wait, because the process may have been paused.
func (l *loop) await(c *card, id uint64) error {
	var done []completion
	for start := time.Now(); ; {
		waited := time.Since(start)
		var err error
		if done, err = l.queue.poll(done[:0]); err != nil {
			return err
		}
		for _, x := range done {
			switch {
			case x.Status.Blame() == Path:
				return noLoop{&QueueError{Device: c.name(), Status: x.Status, Vendor: x.Vendor}}
			case x.Status != statusSuccess:
				return &QueueError{Device: c.name(), Status: x.Status, Vendor: x.Vendor}
			case x.ID == id:
				return nil
			}
		}
		switch most := c.provider.config.drain; {
		case waited > most:
			return noLoop{fmt.Errorf("the read did not complete within %v", most)}
		case waited > spinDefault:
			time.Sleep(drainPause)
		}
	}
}

// destroyEnded destroys failed loops. If the device refuses, the loop is kept for another
// attempt, because it may still write to its buffer.
func (f *flusher) destroyEnded() (err error) {
	f.ended = slices.DeleteFunc(f.ended, func(l *loop) bool {
		e := l.destroy()
		if e != nil {
			err = e
		}
		return e == nil
	})
	return err
}

func (l *loop) destroy() error {
	if l.queue != nil {
		_ = l.queue.fail() // an error means that it was never connected
		if err := l.queue.destroy(); err != nil {
			return err
		}
		l.queue = nil
	}
	if l.landing != nil {
		if err := l.landing.deregister(); err != nil {
			return err
		}
		l.landing = nil
	}
	return l.memory.Close()
}

// close destroys the loops of an idle card, retrying until timeout.
func (f *flusher) close(timeout time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.loop != nil {
		f.ended = append(f.ended, f.loop)
		f.loop = nil
	}
	began := time.Now()
	for pause := destroyPause; ; pause = min(2*pause, destroyPauseMost) {
		err := f.destroyEnded()
		if err == nil || time.Since(began) > timeout {
			return err
		}
		time.Sleep(pause)
	}
}

// flushArrivals flushes the device memory that the arrivals in done have written.
func (st *stripe) flushArrivals(done []completion) error {
	p := st.provider
	if p.devices.Load() == 0 {
		return nil
	}
	var regions []*region
	p.mu.Lock()
	for i := range done {
		if done[i].arrival() {
			regions = addDevices(regions, p.slots.find(done[i].Imm))
		}
	}
	p.mu.Unlock()
	if len(regions) == 0 {
		return nil
	}
	return st.card.flush(regions)
}

// settle waits until a destroyed stripe's writes have reached device memory. Otherwise the
// memory could change after it has been given to its next user.
func (st *stripe) settle() {
	p := st.provider
	if p.devices.Load() == 0 {
		return
	}
	var regions []*region
	p.mu.Lock()
	for _, e := range p.grants {
		// Include the grants of later sessions, because a hung queue pair outlives its session.
		if e.Peer == st.ID.Peer {
			regions = addDevices(regions, e)
		}
	}
	p.mu.Unlock()
	if len(regions) == 0 {
		return
	}
	err := st.card.flush(regions)
	if err != nil {
		p.config.Log(Warn, err.Error())
	}
	if err != nil || slices.ContainsFunc(regions, func(r *region) bool { return r.loopless[st.card.index] != nil }) {
		time.Sleep(settleTime) // these writes have no completion that would order them
	}
}

// addDevices adds a grant's device regions to a set. The grant may be nil.
func addDevices(to []*region, e *grant) []*region {
	if e == nil {
		return to
	}
	for _, r := range e.devices {
		if !slices.Contains(to, r) {
			to = append(to, r)
		}
	}
	return to
}
