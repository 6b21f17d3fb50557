package verbs

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"kvferry/transport/rdma"
)

// flusher makes what a card has written to memory of devices visible there.
//
// A GPU may see bytes later than the host sees the completion that tells of them: CUDA
// calls that writes ordering NONE. PCIe lets no read overtake the writes before it, so when
// the card has read one byte back, the GPU has everything that the card wrote earlier. The
// card reads over a queue pair that is connected to itself, as NCCL's does. Where the
// order of writes is kept anyway, a read costs some microseconds, once for all arrivals that
// are at hand.
type flusher struct {
	mu    sync.Mutex // held while the card reads
	loop  *loop      // nil: it is made when it is needed
	ended []*loop    // that the device has not destroyed
}

// loop is a queue pair that is connected to itself, and the byte that it reads to.
type loop struct {
	queue   queue // nil: it is destroyed
	memory  *rdma.Memory
	landing registration
	ids     uint64
}

// flush returns when everything that the card wrote to the regions before is visible. The
// regions are of devices.
func (c *card) flush(regions []*region) error {
	f := &c.flusher
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		// The address of the port may have changed since the loop was made: a loop that
		// fails is made again, once.
		fresh := f.loop == nil
		if fresh {
			f.destroyEnded()
			// A loop of a port that is down fails late, one after another, while peers wait for lost stripes.
			if err := c.isDown(); err != nil {
				return c.unreadable(err)
			}
			l, err := c.newLoop()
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

// forget deregisters what a card reads of a region, when it does not read it.
func (c *card) forget(r *region) error {
	c.flusher.mu.Lock()
	defer c.flusher.mu.Unlock()
	back := r.back[c.index]
	r.back[c.index] = nil
	return back.deregister()
}

// isDown returns why the port carries nothing now, nil when it does.
func (c *card) isDown() error {
	c.provider.mu.Lock()
	defer c.provider.mu.Unlock()
	if c.down == "" {
		return nil
	}
	return fmt.Errorf("the port is down: %s", c.down)
}

// newLoop makes a queue pair and connects it to itself.
func (c *card) newLoop() (*loop, error) {
	p := c.provider
	p.mu.Lock()
	gid, lid := c.choice.GID, c.choice.Port.LID
	p.mu.Unlock()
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
			Port: c.port, Local: gid, Remote: gid.Addr, RemoteLID: lid, Global: true, MTU: c.limits.MTU, Loop: true,
			RemoteNumber: l.queue.number(), Timeout: uint8(p.config.Timeout), Retries: uint8(p.config.Retries), RNRRetries: rnrRetries,
		}
		if err = l.queue.accept(k); err == nil {
			err = l.queue.send(k)
		}
	}
	if err != nil {
		c.flusher.ended = append(c.flusher.ended, l)
		c.flusher.destroyEnded()
		return nil, err
	}
	return l, nil
}

// read reads the first byte of each region that is still registered.
func (l *loop) read(c *card, regions []*region) error {
	key, _ := l.landing.keys()
	to := []piece{{addr: addressOf(l.memory), length: 1, lkey: key}}
	regions = slices.DeleteFunc(slices.Clone(regions), func(r *region) bool { return r.back[c.index] == nil })
	for some := range slices.Chunk(regions, min(l.queue.size().Sends, flushRegions)) {
		rows := make([]row, len(some))
		for i, r := range some {
			_, back := r.back[c.index].keys()
			rows[i] = row{pieces: to, remote: r.addr, rkey: back}
		}
		l.ids += 2
		if _, err := l.queue.read(rows, l.ids); err != nil {
			return err
		}
		if err := l.await(c, l.ids+1); err != nil {
			return err
		}
	}
	return nil
}

// await waits for the completion of a request, and of all before it.
func (l *loop) await(c *card, id uint64) error {
	var done []completion
	for start := time.Now(); ; {
		var err error
		if done, err = l.queue.poll(done[:0]); err != nil {
			return err
		}
		for _, x := range done {
			switch {
			case x.Status != statusSuccess:
				return &QueueError{Device: c.name(), Status: x.Status, Vendor: x.Vendor}
			case x.ID == id:
				return nil
			}
		}
		switch waited, most := time.Since(start), c.provider.config.drain; {
		case waited > most:
			return fmt.Errorf("nothing came back within %v", most)
		case waited > spinDefault:
			time.Sleep(drainPause)
		}
	}
}

// destroyEnded destroys loops that have failed. What the device refuses is tried again with
// the next flush: until then it may still write the byte.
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
		_ = l.queue.fail() // one that was never connected has nothing to end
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

// close ends the flusher of a card that writes nothing any more. What the device refuses is asked for again, for
// as long as patience.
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

// reveal makes visible what the arrivals in done tell of, where that is in memory of devices.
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

// settle returns when nothing that a destroyed stripe has written to memory of devices is
// still on its way there: whoever gets the memory next would see it change.
func (st *stripe) settle() {
	p := st.provider
	if p.devices.Load() == 0 {
		return
	}
	var regions []*region
	p.mu.Lock()
	for _, e := range p.grants { // the order does not matter
		if e.Peer == st.ID.Peer { // told by this session, or by one since: a queue pair that hangs outlives its own
			regions = addDevices(regions, e)
		}
	}
	p.mu.Unlock()
	if len(regions) == 0 {
		return
	}
	if err := st.card.flush(regions); err != nil {
		p.config.Log(Warn, err.Error())
		time.Sleep(settleTime)
	}
}

// addDevices adds the memory of devices that a grant is of, if there is one.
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
