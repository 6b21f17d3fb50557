package tcp

import (
	"errors"
	"fmt"
	"io"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// read runs the connection's reader, which handles frames and acks.
func (c *conn) read() {
	err := c.readMessages()
	var bad *malformed
	switch {
	case errors.As(err, &bad):
		c.provider.core.Emit(rdma.Stale{Peer: c.ID.Peer, Reason: "tcp: malformed message"})
	case errors.Is(err, errChecksum):
		c.provider.core.Emit(rdma.Stale{Peer: c.ID.Peer, Reason: errChecksum.Error()})
	case isBadRecord(err):
		c.provider.core.Emit(rdma.Stale{Peer: c.ID.Peer, Reason: "tcp: a TLS record failed authentication"})
	}
	c.Fail(fmt.Errorf("tcp: stripe %d: read: %w", c.stripe, provider.ExplainEOF(err)))
}

// malformed marks a protocol violation, which ends the session.
type malformed struct{ err error }

func (m *malformed) Error() string { return "malformed message: " + m.err.Error() }
func (m *malformed) Unwrap() error { return m.err }

func (c *conn) readMessages() error {
	for {
		if _, err := io.ReadFull(c.plaintext(), c.in.head[:]); err != nil {
			return err
		}
		h, err := parseHead(c.in.head[:])
		if err != nil {
			return &malformed{err}
		}
		if h.kind == kindAck {
			if err := c.settle(h.number, h.status); err != nil {
				return &malformed{err}
			}
			continue
		}
		if err := c.takeFrame(&h); err != nil {
			return err
		}
	}
}

// takeFrame receives one frame. It checks the grant before it reads any payload.
func (c *conn) takeFrame(h *head) error {
	in := &c.in
	c.received++
	if h.number != c.received {
		return &malformed{fmt.Errorf("frame %d, want %d", h.number, c.received)}
	}
	if cap(in.raw) < int(h.body) {
		in.raw = make([]byte, h.body)
	}
	in.raw = in.raw[:h.body]
	if _, err := io.ReadFull(c, in.raw); err != nil {
		return err
	}
	if err := in.body.parse(in.raw, h.payload); err != nil {
		return &malformed{err}
	}
	if in.body.stripe != c.stripe {
		return &malformed{fmt.Errorf("frame of stripe %d on stripe %d", in.body.stripe, c.stripe)}
	}
	c.carry(h.payload)
	in.left = h.payload + trailerBytes
	in.refused = ""
	in.summed, in.sum = h.status == statusSummed, 0
	g, err := c.provider.admit(c.ID.Peer, &in.body)
	if err != nil {
		in.refuse(c.provider.core.Wrap(err).Error())
	} else {
		in.place(g)
	}
	if err := c.readAll(); err != nil {
		return err
	}
	whole, sum, err := parseTrailer(in.trailer[:], in.summed)
	if err != nil {
		return &malformed{err}
	}
	if in.summed && whole && in.grant != nil && sum != in.sum {
		return fmt.Errorf("%w: frame %d of %d bytes has %#08x, its sender sent %#08x", errChecksum, h.number, h.payload, in.sum, sum)
	}
	return c.acknowledge(h.number, c.arrive(g, whole))
}

// Read reads a part of a frame into private memory.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.plaintext().Read(b)
	if n > 0 {
		c.showReading()
	}
	return n, err
}

// showReading follows each read of a frame's bytes. It emits Receiving while no arrival comes.
// Refused and abandoned frames count too, because other frames wait behind them.
func (c *conn) showReading() {
	if c.pace.Due() {
		c.provider.core.Emit(rdma.Receiving{Session: c.ID})
	}
}

// errChecksum ends the session, because unchecked frames on the same link may be corrupt too.
var errChecksum = errors.New("tcp: checksum mismatch")

// place points the payload at the memory of the grant.
func (in *incoming) place(g *grant) {
	in.grant = g
	in.made = in.made[:0]
	for i := range in.body.pieces {
		p := &in.body.pieces[i]
		to := rdma.Place{Offset: p.Offset, UnitStride: p.UnitStride, Stride: p.Stride}
		memory := g.Memory[p.Region]
		for _, r := range p.Runs {
			in.made.addRows(memory, &to, p.Count, p.Bytes, uint64(r.First), uint64(r.Count), uint64(r.Step))
		}
	}
	in.made.buffer(in.trailer[:])
	in.vec = in.made
}

// arrive emits Arrived for a complete frame and returns the ack's status. It read-locks
// grant.landing, so that Arrived cannot follow Revoked.
func (c *conn) arrive(g *grant, whole bool) (status uint8) {
	in := &c.in
	if in.refused == "" && whole {
		g.landing.RLock()
		defer g.landing.RUnlock()
		if !g.closed {
			c.provider.core.Emit(rdma.Arrived{
				Grant: g.ID, Generation: c.ID.Generation, Arrival: rdma.Arrival{Stripe: c.stripe, Count: 1}, Bytes: in.body.bytes,
			})
			c.pace = provider.Pace{}
			return statusLanded
		}
		in.refused = errRevoked.Error()
	}
	if in.refused != "" {
		c.provider.core.Emit(rdma.Stale{Peer: c.ID.Peer, Reason: in.refused})
	}
	return statusRefused
}

// admit returns a frame's grant if it covers every row.
func (p *Provider) admit(peer string, d *body) (*grant, error) {
	p.mu.Lock()
	g := p.grants[d.grant]
	p.mu.Unlock()
	if g == nil {
		return nil, provider.ErrUnknownGrant
	}
	if g.Peer != peer {
		return nil, provider.ErrForeignGrant
	}
	for i := range d.pieces {
		if err := g.Permit.CoversRange("piece", &d.pieces[i]); err != nil {
			return nil, provider.ErrOutsideGrant
		}
	}
	return g, nil
}
