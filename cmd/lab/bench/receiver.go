package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/transport/rdma"
)

// The names of the two sides in their session.
const (
	senderName   = "sender"
	receiverName = "receiver"
)

var generation = rdma.Generation{Number: 1, Low: 1, High: 1}

// receiver owns the target pool and handles the sender's requests one at a time.
type receiver struct {
	open      func(request) (rdma.Provider, error)
	pool      *pool
	providers []rdma.Provider
	listeners []net.Listener
	layouts   map[Spec]*sample
	running   sync.WaitGroup

	mu      sync.Mutex
	arrived uint64 // bytes that the providers have reported
	failed  error
	changed chan struct{} // signaled when arrived or failed may have changed
}

var _ peer = (*receiver)(nil)

func newReceiver(open func(request) (rdma.Provider, error)) *receiver {
	return &receiver{open: open, layouts: map[Spec]*sample{}, changed: make(chan struct{}, 1)}
}

func (r *receiver) ask(o request) (a answer, err error) {
	switch o.Do {
	case doOpen:
		r.pool, err = newPool("bench-target", o.Pool)
		return a, err
	case doListen:
		return r.onListen(o)
	case doLoop:
		return r.onLoop(o)
	case doClear:
		s, err := r.sampleOf(o.Spec)
		if err == nil {
			s.clear(r.pool.view)
		}
		return answer{}, err
	case doCheck:
		return r.onCheck(o)
	case doUsage:
		return answer{CPU: agent.CPUTime()}, nil
	}
	return answer{}, fmt.Errorf("unknown request %q", o.Do)
}

// onListen opens a provider and grants the whole pool to the sender.
func (r *receiver) onListen(o request) (a answer, err error) {
	p, err := r.open(o)
	if err != nil {
		return a, err
	}
	r.providers = append(r.providers, p)
	r.running.Go(func() { r.poll(p) })
	d, err := p.Register(r.pool.memory)
	if err != nil {
		return a, err
	}
	a.Region, a.Endpoint = d.Region, p.Endpoint()
	rand.Read(a.Grant[:])
	if err := p.Grant(rdma.Grant{ID: a.Grant, Peer: senderName, Ranges: []rdma.Range{{
		Region: a.Region, Bytes: d.Bytes, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{Count: 1, Step: 1}},
	}}}); err != nil {
		return a, err
	}
	return a, p.Connect(rdma.Connection{Session: rdma.SessionID{Peer: senderName, Generation: generation}, Self: receiverName})
}

// poll consumes the provider's events until the provider is closed.
func (r *receiver) poll(p rdma.Provider) {
	var evs [64]rdma.Event
	for {
		n, err := p.Poll(context.Background(), evs[:])
		if n == 0 && err != nil {
			return
		}
		r.mu.Lock()
		for _, ev := range evs[:n] {
			switch ev := ev.(type) {
			case rdma.Arrived:
				r.arrived += ev.Bytes
			case rdma.Stale:
				r.failed = fmt.Errorf("the receiver refused a write: %s", ev.Reason)
			case rdma.Disconnected:
				r.failed = fmt.Errorf("the receiver lost the session: %w", ev.Err)
			}
		}
		r.mu.Unlock()
		select {
		case r.changed <- struct{}{}:
		default:
		}
	}
}

func (r *receiver) onLoop(o request) (answer, error) {
	s, err := r.sampleOf(o.Spec)
	if err != nil {
		return answer{}, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return answer{}, err
	}
	r.listeners = append(r.listeners, l)
	r.running.Go(func() { serveLoop(l.(*net.TCPListener), o.Connections, s.layout, r.pool.view) })
	return answer{Address: l.Addr().String()}, nil
}

// onCheck waits until the provider has reported every byte, and then verifies the sample.
func (r *receiver) onCheck(o request) (a answer, err error) {
	s, err := r.sampleOf(o.Spec)
	if err != nil {
		return a, err
	}
	if err := r.await(o.Bytes); err != nil {
		return a, err
	}
	a.Checked, a.Wrong = s.check(r.pool.view, o.First, o.Landed)
	return a, nil
}

// await waits until the given total of bytes has arrived.
func (r *receiver) await(bytes uint64) error {
	late := time.After(answerWait)
	for {
		r.mu.Lock()
		arrived, err := r.arrived, r.failed
		r.mu.Unlock()
		switch {
		case err != nil:
			return err
		case arrived > bytes:
			return fmt.Errorf("the receiver counted %d bytes, but the sender wrote %d", arrived, bytes)
		case arrived == bytes:
			return nil
		}
		select {
		case <-r.changed:
		case <-late:
			return fmt.Errorf("the receiver counted %d bytes after %s, but the sender wrote %d", arrived, answerWait, bytes)
		}
	}
}

// sampleOf returns the sample for a Spec, and creates it on first use.
func (r *receiver) sampleOf(spec Spec) (*sample, error) {
	if s := r.layouts[spec]; s != nil {
		return s, nil
	}
	l, err := newLayout(spec)
	if err != nil {
		return nil, err
	}
	r.layouts[spec] = newSample(l)
	return r.layouts[spec], nil
}

// close stops the receiver. It blocks until the sender's raw loop connections are closed.
func (r *receiver) close() error {
	for _, l := range r.listeners {
		_ = l.Close()
	}
	var err error
	for _, p := range r.providers {
		err = errors.Join(err, p.Close())
	}
	r.running.Wait()
	if r.pool != nil {
		r.pool.close()
	}
	return err
}
