package verbs

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

// stripe is the local end of a queue pair. Its poster goroutine cuts and posts chunks, and its
// reaper goroutine handles completions. When the stripe is aborted, both stop and the reaper
// destroys it.
type stripe struct {
	*session
	number  uint32 // unique within the session
	card    *card
	rail    int // the peer's rail
	usable      // the local port when the stripe was created
	gid     GID // the local address
	psn     uint32
	queue   queue
	size    queueSize
	request uint64 // most bytes per request
	chain   chain  // owned by the poster
	short   *chunk // a partly posted chunk; owned by the poster

	// records holds size.Receives incoming records, followed by size.Sends outgoing ones.
	records    *rdma.Memory
	registered registration
	ring       uint64 // address of the peer's incoming records
	ringKey    uint32
	ringSize   uint64

	wakes  chan struct{} // wakes the poster
	dying  chan struct{} // closed when the stripe is aborted
	posted chan struct{} // closed when the poster has ended
	ended  chan struct{} // closed when it is destroyed

	// Owned by the reaper.
	arrived  uint64 // receives consumed by counted arrivals
	refilled uint64 // receives that were posted
	flushed  uint64 // receives that completed without an arrival, or with a skipped arrival
	latest   uint64 // bytes of the latest chunk that has completed or arrived
	// The reaper skips an arrival (neither counts nor reports it) if flushArrivals fails, or if the
	// record has the wrong sequence number. skipErr holds the first such error. Once it is set, the
	// reaper skips every arrival: it reads records in order, so a later arrival would get the skipped
	// arrival's record.
	skipErr error

	// Guarded by provider.mu.
	answered      bool // the listener has answered its offer
	started       bool // it has a poster and a reaper
	ready         bool // the dialer has declared it usable
	unproven      bool // a proof is to be posted
	proving       bool // a proof is in flight
	overdue       bool // that proof is taking too long
	proofs        int  // proofs that have arrived
	live          bool // it may carry data
	idle          bool // the poster sleeps
	cutting       *write
	tracks        []*track // those that it carries
	turn          int      // rotates among them
	ending        bool
	peerGone      bool   // the peer's end is destroyed
	peerHas       uint64 // the peer's final arrival count; valid if peerGone
	landed        uint64 // outgoing chunks that have landed
	why           error
	lost          time.Time
	offered       time.Time
	chunks        []*chunk // in flight, oldest first
	inFlightBytes uint64
	moved         time.Time // time of the last progress
	used          int       // requests that wait for their completion
	sent          uint64    // records sent
	credit        uint64    // receives that the peer has posted
	ids           uint64
	full          bool // the device reported a full queue; reset by the next completion
}

// newStripe creates the local end of a stripe. It retries with smaller queues if the device
// refuses.
func (s *session) newStripe(number uint32, c *card, rail int) (*stripe, error) {
	p := s.provider
	p.mu.Lock()
	port, down := c.usable, c.down
	p.mu.Unlock()
	if down != "" {
		return nil, fmt.Errorf("%s is down: %s", c.name(), down)
	}
	st := &stripe{
		session: s, number: number, card: c, rail: rail, usable: port, gid: port.choice.GID, psn: rand.Uint32() & 0xffffff,
		wakes: make(chan struct{}, 1), dying: make(chan struct{}), posted: make(chan struct{}), ended: make(chan struct{}),
	}
	st.request = uint64(chunkBytesMax)
	if m := uint64(c.limits.MaxMsg); m > 0 {
		st.request = min(st.request, m)
	}
	want := sizeOf(c.limits)
	if port.choice.Device.Driver == "ionic" {
		want.Pieces = min(want.Pieces, piecesIonic)
	}
	for {
		q, err := c.nic.queue(want)
		if err == nil {
			st.queue, st.size = q, q.size()
			break
		}
		var failed *CallError
		tooMuch := errors.As(err, &failed) && (failed.Err == syscall.ENOMEM || failed.Err == syscall.EINVAL)
		if !tooMuch || want.Sends <= sendsMin {
			return nil, err
		}
		want.Sends = max(want.Sends/2, sendsMin)
		want.Pieces = max(want.Pieces/2, 1)
		want.Chain = max(want.Sends/chainDivisor, 2)
	}
	records := (st.size.Receives + st.size.Sends) * recordBytes
	var err error
	if st.records, err = rdma.NewMemory("verbs-records", uint64(records)); err == nil {
		st.registered, err = c.nic.register(window{addr: addressOf(st.records), bytes: uint64(records), dmabuf: -1}, access{remote: true})
	}
	if err == nil && st.size.Sends < st.size.Chain {
		err = fmt.Errorf("verbs: a queue pair of %s holds %d work requests, want at least %d to post data together with its arrival record", c.name(), st.size.Sends, st.size.Chain)
	}
	if err != nil {
		st.discard(err)
		return nil, err
	}
	st.chain.rows = make([]row, 0, st.size.Chain)
	st.chain.pieces = make([]piece, 0, st.size.Chain*st.size.Pieces)
	return st, nil
}

// sizeOf returns the queue pair size to request from a device.
func sizeOf(l Limits) queueSize {
	most := func(want, limit int) int {
		if limit > 0 {
			return min(want, limit)
		}
		return want
	}
	q := queueSize{
		Sends: most(sendsWanted, l.MaxQPWR), Receives: most(receivesWanted, l.MaxQPWR), Pieces: most(piecesWanted, l.MaxSGE),
	}
	if l.MaxCQE > 0 && q.Sends+q.Receives > l.MaxCQE {
		q.Receives = max(min(q.Receives, l.MaxCQE/4), 1)
		q.Sends = max(min(q.Sends, l.MaxCQE-q.Receives), 2)
	}
	q.Chain = max(q.Sends/chainDivisor, 2)
	return q
}

func (st *stripe) discard(why error) {
	st.provider.mu.Lock()
	defer st.provider.mu.Unlock()
	st.discardLocked(why)
}

// discardLocked destroys, in the background, a stripe that was never started. The session's
// reap waits for it.
func (st *stripe) discardLocked(why error) {
	st.ending, st.why = true, why
	close(st.dying)
	close(st.posted)
	st.stripes = append(st.stripes, st)
	go st.destroy()
}

// describe returns what the peer needs to connect to this end.
func (st *stripe) describe() *control.QueuePair {
	_, ringKey := st.registered.keys()
	return &control.QueuePair{
		Number: st.queue.number(), Psn: st.psn, Lid: uint32(st.choice.Port.LID), Gid: slices.Clone(st.gid.Addr[:]), Mtu: uint32(st.mtu),
		Receives: uint32(st.size.Receives), Ring: addressOf(st.records), RingKey: ringKey,
		GlobalHeader: true, // every port accepts it, and InfiniBand virtual functions require it
	}
}

// linkTo validates the peer's end, stores its record ring, and returns the connection
// parameters.
func (st *stripe) linkTo(q *control.QueuePair) (*link, error) {
	switch {
	case len(q.GetGid()) != 16, q.GetNumber() > 0xffffff, q.GetPsn() > 0xffffff, q.GetLid() > 0xffff:
		return nil, fmt.Errorf("stripe %d: the peer's queue pair is malformed: number %#x, PSN %#x, LID %#x, a GID of %d bytes",
			st.number, q.GetNumber(), q.GetPsn(), q.GetLid(), len(q.GetGid()))
	case q.GetReceives() == 0 || q.GetReceives() > 1<<20:
		return nil, fmt.Errorf("stripe %d: the peer has %d receives, want 1 to %d", st.number, q.GetReceives(), 1<<20)
	case mtuCode(min(st.mtu, int(q.GetMtu()))) == 0:
		return nil, fmt.Errorf("stripe %d: MTUs are %d and %d, want 256, 512, 1024, 2048 or 4096", st.number, st.mtu, q.GetMtu())
	}
	st.ring, st.ringKey, st.ringSize = q.GetRing(), q.GetRingKey(), uint64(q.GetReceives())
	cfg := &st.provider.config
	return &link{
		Port: st.card.port, Partition: st.partition, Local: st.gid, Remote: [16]byte(q.GetGid()), RemoteLID: uint16(q.GetLid()), Global: st.card.ethernet || q.GetGlobalHeader(),
		MTU: min(st.mtu, int(q.GetMtu())), RemoteNumber: q.GetNumber(), LocalPSN: st.psn, RemotePSN: q.GetPsn(),
		Timeout: uint8(cfg.Timeout), Retries: uint8(cfg.Retries), RNRRetries: rnrRetries,
		TrafficClass: uint8(cfg.TrafficClassOf(st.choice)), ServiceLevel: uint8(cfg.ServiceLevel),
	}, nil
}

// join makes this end ready to receive, and posts all receives.
func (st *stripe) join(l *link) error {
	if err := st.queue.accept(l); err != nil {
		return fmt.Errorf("%w%s", err, routeHint(err))
	}
	n, err := st.queue.receive(st.size.Receives)
	st.refilled = uint64(n)
	return err
}

// routeHint returns a troubleshooting hint for an error in connecting over RoCE.
func routeHint(err error) string {
	switch {
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return ": the peer's address is unreachable from this port's interface; is there a route, does it answer ARP?"
	case errors.Is(err, syscall.EINVAL), errors.Is(err, syscall.ENODEV):
		return ": the port's address may have changed just now"
	}
	return ""
}

// startLocked adds a stripe to its session and starts its goroutines. It checks the port again,
// because device events do not reach a stripe before it is added.
func (st *stripe) startLocked() error {
	s, now := st.session, &st.card.choice.GID
	switch {
	case s.EndedLocked():
		return s.Why
	case st.card.down != "":
		return fmt.Errorf("%s went down meanwhile: %s", st.card.name(), st.card.down)
	case st.gid.Index != now.Index || st.gid.Addr != now.Addr:
		return fmt.Errorf("the address of %s changed to %s from %s", st.card.name(), now, st.gid)
	}
	st.started = true
	s.stripes = append(s.stripes, st)
	go st.post()
	go st.reap()
	return nil
}

// abortLocked takes the stripe out of service. The reaper then drains and destroys it.
func (st *stripe) abortLocked(why error) {
	if st.ending {
		return
	}
	st.ending, st.live, st.why, st.lost = true, false, why, time.Now()
	close(st.dying)
	st.queue.wake()
	if !st.EndedLocked() {
		st.lostLocked()
	}
}

// works reports whether the stripe carries data, or will in a moment.
func (st *stripe) works() bool { return st.ready && !st.ending && !st.overdue }

// hasRoom reports whether the stripe can take another chunk.
func (st *stripe) hasRoom() bool {
	return st.live && !st.full && st.State == provider.Up && st.sent < st.credit && st.size.Sends-st.used >= st.size.Chain && st.inFlightBytes < stripeWindow
}
