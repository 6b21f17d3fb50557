package verbs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/internal/kernel"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

// ErrNoDevice means that the host has no RDMA device.
var ErrNoDevice = errors.New("verbs: there is no RDMA device on this host")

// Provider implements rdma.Provider with libibverbs.
type Provider struct {
	// Constant after Listen.
	config   Config
	endpoint []byte
	cards    []*card
	rates    []float64 // in Gb/s, of each card that was usable at the start
	spares   []*card   // the other cards

	devices atomic.Int64 // number of regions in device memory

	mu       sync.Mutex
	core     provider.Table[*session]
	memory   map[rdma.RegionID]*region
	hung     map[string]int // by peer: sessions whose queue pairs were not destroyed in time
	grants   map[rdma.GrantID]*grant
	slots    slots
	farBytes uint64
	// When writes last waited in vain for a stripe between their nearest cards.
	waitedInVain time.Time
	foundNoTrack time.Time // when writes last waited trackTimeout for a stripe that has their keys
	unused       sync.Map  // the names of cards that memory has asked for in vain
	closeOnce    sync.Once
	closeErr     error
}

var _ rdma.Provider = (*Provider)(nil)

// Listen starts a provider. It returns ErrNoDevice on a host without RDMA, a *LoadError if
// libibverbs is missing, and other errors for an invalid Config or an unusable port.
func Listen(c Config) (*Provider, error) {
	if !kernel.IsLinux {
		return nil, fmt.Errorf("verbs: %w", kernel.ErrNotLinux)
	}
	if err := c.resolve(); err != nil {
		return nil, err
	}
	p := newProvider(c)
	if err := p.openCards(); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	l, address, err := c.network.listen(c.Bind, c.AdvertiseHost, c.AdvertisePort)
	if err != nil {
		return nil, errors.Join(p.core.Wrap(err), p.Close())
	}
	p.mu.Lock()
	rails := p.railsLocked()
	p.mu.Unlock()
	if p.endpoint, err = proto.Marshal(&control.Endpoint{Address: address, Rails: rails}); err != nil {
		return nil, errors.Join(err, l.Close(), p.Close())
	}
	p.core.Serve(l, provider.HandshakesMax, p.greet)
	return p, nil
}

func newProvider(c Config) *Provider {
	p := &Provider{config: c, memory: map[rdma.RegionID]*region{}, hung: map[string]int{}, grants: map[rdma.GrantID]*grant{}}
	p.core.Init(&p.mu, provider.Options{Name: "verbs", Window: c.WindowWrites, HandshakeTimeout: c.HandshakeTimeout, OpenLocked: p.openLocked})
	return p
}

func (p *Provider) closeCards() error {
	var errs []error
	for _, c := range p.cards {
		errs = append(errs, c.flusher.close(p.config.DestroyTimeout), c.nic.close())
		<-c.gone
	}
	return errors.Join(errs...)
}

// Name returns "verbs".
func (p *Provider) Name() string { return "verbs" }

// Endpoint returns the channel's address and the ports in use, encoded.
func (p *Provider) Endpoint() []byte { return p.endpoint }

// Register registers memory with every port in use, unless rdma.Near.Only is set. It blocks while the pages are
// pinned. Device memory needs only one port that accepts it. If it fails, the error wraps a *MemoryError.
func (p *Provider) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if err := p.begin(); err != nil {
		return rdma.Descriptor{}, err
	}
	defer p.core.Running.Done()
	r, err := p.registerAll(m)
	if err != nil {
		return rdma.Descriptor{}, err
	}
	p.mu.Lock()
	if p.core.Closed {
		p.mu.Unlock()
		return rdma.Descriptor{}, errors.Join(rdma.ErrClosed, p.release(r))
	}
	defer p.mu.Unlock()
	r.id = p.core.Regions.Add(m)
	p.memory[r.id] = r
	if r.exports != nil {
		p.devices.Add(1)
	}
	return rdma.Descriptor{Region: r.id, Bytes: m.Len(), Unflushed: r.isUnflushed()}, nil
}

// begin makes Close wait until the caller calls core.Running.Done.
func (p *Provider) begin() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.core.Closed {
		return rdma.ErrClosed
	}
	p.core.Running.Add(1)
	return nil
}

// Deregister removes a region, and blocks while its pages are unpinned. After Close it returns
// ErrClosed.
func (p *Provider) Deregister(id rdma.RegionID) error {
	if err := p.begin(); err != nil {
		return err
	}
	defer p.core.Running.Done()
	p.mu.Lock()
	err := p.core.Regions.Remove(id)
	r := p.memory[id]
	if err == nil {
		delete(p.memory, id)
	}
	p.mu.Unlock()
	if err != nil {
		return err
	}
	if r.exports != nil {
		p.devices.Add(-1)
	}
	return p.release(r)
}

// Fence ends a session. Fenced follows when its queue pairs have been destroyed.
func (p *Provider) Fence(id rdma.SessionID) { p.core.Fence(id) }

// openLocked lists the peer's grants if hung queue pairs keep them open.
func (p *Provider) openLocked(peer string) (open []rdma.OpenGrant) {
	if p.hung[peer] == 0 {
		return nil
	}
	for _, e := range p.grants {
		if e.Peer == peer {
			open = append(open, rdma.OpenGrant{Grant: e.ID, Reason: "verbs: the device has not destroyed the queue pairs of the peer"})
		}
	}
	return open
}

// Poll implements rdma.Provider.
func (p *Provider) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	return p.core.Events.Poll(ctx, evs)
}

// Close fences all sessions and waits until no more bytes move. An error names the resources
// that the devices did not release. They stay registered until the process exits.
func (p *Provider) Close() error {
	p.closeOnce.Do(func() { p.closeErr = p.close() })
	return p.closeErr
}

func (p *Provider) close() error {
	p.mu.Lock()
	errs := []error{p.core.BeginCloseLocked()}
	p.mu.Unlock()
	p.core.Running.Wait()
	p.mu.Lock()
	hung := len(p.hung)
	p.mu.Unlock()
	if hung > 0 {
		errs = append(errs, fmt.Errorf("verbs: close: the devices have not destroyed the queue pairs of %d peers", hung))
	} else {
		for _, r := range p.memory {
			errs = append(errs, p.release(r))
		}
		errs = append(errs, p.closeCards())
	}
	p.core.Events.Close()
	return errors.Join(errs...)
}
