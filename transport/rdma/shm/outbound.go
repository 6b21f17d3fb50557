package shm

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"kvferry/transport/rdma"
)

// outbound is the sending half of a session: the mappings of the peer's table, board and
// regions.
type outbound struct {
	// Constant after the handshake.
	sock socket
	view
	board board

	// mapped is read-locked by each copier for a turn, so that no region is unmapped under it.
	mapped sync.RWMutex

	// mu is held while receiving messages. Usually the session's reader does that, but a
	// copier does too when it needs a region that is still in the socket.
	mu      sync.Mutex
	buffer  [messageBytes]byte
	regions map[rdma.RegionID]*mapping
	gone    []*mapping // deregistered regions that a copier must unmap

	some atomic.Bool // gone is not empty
}

func newOutbound(s socket) *outbound {
	return &outbound{sock: s, regions: map[rdma.RegionID]*mapping{}}
}

// errMalformed marks a protocol violation, which ends the session.
var errMalformed = errors.New("malformed message")

// open receives the peer's regions, then its table and board. last is the kind of the message
// that carries those two.
func (o *outbound) open(last kind) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for {
		n, fds, err := o.sock.await(o.buffer[:])
		if err != nil {
			return fmt.Errorf("the peer closed the connection, or never answered it: %w", err)
		}
		k, rest, err := parseMessage(o.buffer[:n])
		switch {
		case err != nil:
		case k == last:
			err = o.openShared(rest, fds)
			closeAll(fds)
			return err
		default:
			err = o.takeLocked(k, rest, fds)
		}
		closeAll(fds)
		if err != nil {
			return fmt.Errorf("%w: %w", errMalformed, err)
		}
	}
}

func (o *outbound) openShared(rest []byte, fds []int) (err error) {
	if len(rest) != 0 || len(fds) != 2 {
		return fmt.Errorf("%w: %d bytes and %d descriptors, want 0 and 2", errMalformed, len(rest), len(fds))
	}
	if o.view, err = openView(fds[0]); err != nil {
		return unreachable(NoMemory, err)
	}
	if o.board, err = openBoard(fds[1]); err != nil {
		return unreachable(NoMemory, err)
	}
	return nil
}

func (o *outbound) receive() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.receiveLocked()
}

func (o *outbound) receiveLocked() error {
	for {
		n, fds, err := o.sock.take(o.buffer[:])
		if errors.Is(err, unix.EAGAIN) {
			return nil
		}
		if err != nil {
			return err
		}
		k, rest, err := parseMessage(o.buffer[:n])
		if err == nil {
			err = o.takeLocked(k, rest, fds)
		}
		closeAll(fds) // mappings do not need them
		if err != nil {
			return fmt.Errorf("%w: %w", errMalformed, err)
		}
	}
}

func (o *outbound) takeLocked(k kind, rest []byte, fds []int) error {
	switch k {
	case kindRegions:
		return o.takeRegionsLocked(rest, fds)
	case kindGone:
		id, err := parseGone(rest)
		if err != nil {
			return err
		}
		m := o.regions[id]
		if m == nil || len(fds) != 0 {
			return fmt.Errorf("cannot remove region %d: it is unknown, or the message has descriptors (%d)", id, len(fds))
		}
		delete(o.regions, id)
		o.gone = append(o.gone, m)
		o.some.Store(true)
		return nil
	}
	return fmt.Errorf("message of kind %d", k)
}

func (o *outbound) takeRegionsLocked(rest []byte, fds []int) error {
	rs, err := parseRegions(rest)
	if err != nil {
		return err
	}
	if len(rs) != len(fds) || len(o.regions)+len(rs) > regionsMax {
		return fmt.Errorf("cannot add %d regions to %d: too many, or the %d descriptors do not match", len(rs), len(o.regions), len(fds))
	}
	for i, r := range rs {
		if o.regions[r.id] != nil {
			return fmt.Errorf("region %d is handed over twice", r.id)
		}
		m, err := openShared(fds[i], r.bytes, unix.PROT_READ|unix.PROT_WRITE)
		if err != nil {
			return fmt.Errorf("region %d: %w", r.id, err)
		}
		o.regions[r.id] = m
	}
	return nil
}

// region returns a region's mapping, or nil if the peer has not sent it. It need not wait,
// because the peer sends regions before it installs their grant.
func (o *outbound) region(id rdma.RegionID) (*mapping, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if m := o.regions[id]; m != nil {
		return m, nil
	}
	err := o.receiveLocked()
	return o.regions[id], err
}

// takeGone removes and returns the mappings of deregistered regions.
func (o *outbound) takeGone() []*mapping {
	if !o.some.Load() {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	gone := o.gone
	o.gone = nil
	o.some.Store(false)
	return gone
}

// unmapGone unmaps the regions that the peer has deregistered. It waits for the copiers' current turns.
func (o *outbound) unmapGone() {
	for _, m := range o.takeGone() {
		o.mapped.Lock()
		m.release()
		o.mapped.Unlock()
	}
}

// release unmaps everything. The copiers must have stopped.
func (o *outbound) release() {
	o.unmapGone()
	for _, m := range o.regions {
		m.release()
	}
	clear(o.regions)
	for _, m := range []*mapping{o.view.mapping, o.board.mapping} {
		if m != nil {
			m.release()
		}
	}
}
