package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Config holds the settings that MeasureLimits and MeasureTransport share.
type Config struct {
	Connections int           // for the provider and for the raw loop
	Pool        uint64        // bytes per side
	Duration    time.Duration // per measurement
	Rounds      int
	// Peer is the command line of the receiver process. That process must call Serve on its standard
	// input and output.
	Peer []string
}

// sender owns the source pool and drives a measurement.
type sender struct {
	config Config
	source *pool
	peer   peer
	local  *receiver // the peer, if it runs in this process

	open             func(request) (rdma.Provider, error)
	plain, encrypted connection
	session          rdma.SessionID
	landed           uint64 // total bytes written over both routes

	loops []*loop
	own   *pool // target of the copy baseline if the peer is another process
}

// connection is a provider that connects the source pool to the target pool.
type connection struct {
	provider rdma.Provider // nil if the connection is not measured
	region   rdma.RegionID
	target   rdma.RegionID
	grant    rdma.GrantID
}

// measureBlocks opens a sender and calls measure for each block size.
func measureBlocks[T any](ctx context.Context, c Config, provider string, blocks []uint64, measure func(*sender, uint64) (*T, error)) (out []T, err error) {
	defer func() {
		if err != nil { // report a cancellation rather than the errors that it causes
			err = cmp.Or(ctx.Err(), err)
		}
	}()
	s, err := openSender(ctx, c, provider)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, s.close()) }()
	for _, block := range blocks {
		result, err := measure(s, block)
		if err != nil {
			return nil, err
		}
		out = append(out, *result)
	}
	return out, nil
}

// openSender starts a receiver. It connects through the named provider, unless the name is empty.
func openSender(ctx context.Context, c Config, provider string) (s *sender, err error) {
	s = &sender{config: c, open: openProvider, session: rdma.SessionID{Peer: receiverName, Generation: generation}}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.close())
		}
	}()
	if provider == "mem" {
		network, err := mem.NewNetwork(mem.Config{})
		if err != nil {
			return s, err
		}
		s.open = func(request) (rdma.Provider, error) { return network.Provider("mem"), nil }
		s.local = newReceiver(s.open)
		s.peer = s.local
	} else if s.peer, err = startProcess(ctx, c.Peer); err != nil {
		return s, err
	}
	if _, err := s.peer.ask(request{Do: doOpen, Pool: c.Pool}); err != nil {
		return s, err
	}
	if s.source, err = newPool("bench-source", c.Pool); err != nil {
		return s, err
	}
	s.source.fill()
	if provider == "" {
		return s, nil
	}
	return s, s.connect(ctx, &s.plain, provider, nil)
}

// connectTLS opens the encrypted connection, unless it is open.
func (s *sender) connectTLS(ctx context.Context) error {
	if s.encrypted.provider != nil {
		return nil
	}
	c, err := newCredentials()
	if err != nil {
		return err
	}
	return s.connect(ctx, &s.encrypted, "tcp", c)
}

// connect opens a provider on each side, and a session between them. c is nil for plaintext.
func (s *sender) connect(ctx context.Context, r *connection, provider string, c *credentials) error {
	o := request{Do: doListen, Provider: provider, Connections: s.config.Connections, TLS: c}
	a, err := s.peer.ask(o)
	if err != nil {
		return err
	}
	if r.provider, err = s.open(o); err != nil {
		return err
	}
	d, err := r.provider.Register(s.source.memory)
	if err != nil {
		return err
	}
	r.region, r.target, r.grant = d.Region, a.Region, a.Grant
	if err := r.provider.Connect(rdma.Connection{Session: s.session, Self: senderName, Dial: true, Endpoint: a.Endpoint}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	for {
		var evs [1]rdma.Event
		if _, err := r.provider.Poll(ctx, evs[:]); err != nil {
			return fmt.Errorf("%s: connect: %w", r.provider.Name(), err)
		}
		switch ev := evs[0].(type) {
		case rdma.Connected:
			return nil
		case rdma.Disconnected:
			return fmt.Errorf("%s: connect: %w", r.provider.Name(), ev.Err)
		}
	}
}

// timed measures the wall time of move and the CPU time of both sides.
func (s *sender) timed(move func() (bytes uint64, err error)) (Rate, error) {
	before, err := s.usage()
	if err != nil {
		return Rate{}, err
	}
	start := time.Now()
	bytes, err := move()
	if err != nil {
		return Rate{}, err
	}
	elapsed := time.Since(start)
	after, err := s.usage()
	return Rate{Bytes: bytes, Elapsed: elapsed, CPU: after - before}, err
}

// usage returns the CPU time that both sides have used so far.
func (s *sender) usage() (time.Duration, error) {
	if s.local != nil {
		return agent.CPUTime(), nil
	}
	a, err := s.peer.ask(request{Do: doUsage})
	return agent.CPUTime() + a.CPU, err
}

// close stops both sides. It closes the sender's providers first, so that no write is in flight when
// the receiver frees its pool.
func (s *sender) close() error {
	for _, p := range s.loops {
		p.close()
	}
	var errs []error
	for _, r := range []connection{s.plain, s.encrypted} {
		if r.provider != nil {
			errs = append(errs, r.provider.Close())
		}
	}
	if s.peer != nil {
		errs = append(errs, s.peer.close())
	}
	for _, p := range []*pool{s.source, s.own} {
		if p != nil {
			p.close()
		}
	}
	return errors.Join(errs...)
}
