package device

import (
	"slices"
	"sync"

	"kvferry/transport/rdma"
)

const (
	// soundWrites come before the first damaged one, so that the probes pass.
	soundWrites = 9

	// zerosBytes is at least the size of any row of a write.
	zerosBytes = 16 << 20
)

// Damaging returns a provider that behaves like a card that sometimes misreads a GPU, and reports success. In one of
// every so many writes from device memory, the rows of the first copy arrive as zeros.
func Damaging(p rdma.Provider, every int) (rdma.Provider, error) {
	zeros, err := rdma.NewMemory("zeros", zerosBytes)
	if err != nil {
		return nil, err
	}
	d, err := p.Register(zeros)
	return &damaging{Provider: p, every: every, zeros: d.Region, devices: map[rdma.RegionID]bool{}}, err
}

type damaging struct {
	rdma.Provider
	every int
	zeros rdma.RegionID

	mu      sync.Mutex
	devices map[rdma.RegionID]bool
	writes  int // from device memory
}

func (p *damaging) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	d, err := p.Provider.Register(m)
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.devices[d.Region] = m.Device() != nil
	}
	return d, err
}

func (p *damaging) Post(s rdma.SessionID, ws []*rdma.Write) error {
	ws = slices.Clone(ws)
	for n, w := range ws {
		if p.isDue(w) {
			ws[n] = &rdma.Write{ID: w.ID, Tag: w.Tag, Grant: w.Grant, Priority: w.Priority, Copies: slices.Clone(w.Copies)}
			ws[n].Copies[0].Source = rdma.Place{Region: p.zeros}
		}
	}
	return p.Provider.Post(s, ws)
}

// isDue counts a write, and reports whether to damage it.
func (p *damaging) isDue(w *rdma.Write) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(w.Copies) == 0 || !p.devices[w.Copies[0].Source.Region] {
		return false
	}
	p.writes++
	return p.writes > soundWrites && (p.writes-soundWrites-1)%p.every == 0
}
