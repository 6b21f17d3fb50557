// Package device lets any provider reach simulated device memory: a sealed memfd that poses as a dma-buf.
package device

import (
	"errors"
	"slices"
	"sync"

	"kvferry/transport/rdma"
)

// Reach returns a provider that registers simulated device memory, as an RDMA card registers a GPU's. Its peers
// must be wrapped too.
func Reach(p rdma.Provider) rdma.Provider { return &provider{Provider: p} }

// provider maps the whole memfd. The IDs of its regions carry the offset in that mapping, so that peers know it.
type provider struct {
	rdma.Provider
	mapped sync.Map // *rdma.Memory by rdma.RegionID
}

const idBits = 20

func split(id rdma.RegionID, offset uint64) (rdma.RegionID, uint64) {
	return id & (1<<idBits - 1), offset + uint64(id>>idBits)
}

func (p *provider) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if m.Device() == nil {
		return p.Provider.Register(m)
	}
	if len(m.Exports()) > 1 {
		return rdma.Descriptor{}, errors.New("got simulated device memory in several parts, want one")
	}
	whole, err := rdma.MapMemory(m.Name(), m.File())
	if err != nil {
		return rdma.Descriptor{}, err
	}
	d, err := p.Provider.Register(whole)
	if err != nil {
		return d, errors.Join(err, whole.Close())
	}
	d.Region, d.Bytes = d.Region|rdma.RegionID(m.Device().Offset<<idBits), m.Len()
	p.mapped.Store(d.Region, whole)
	return d, nil
}

func (p *provider) Deregister(id rdma.RegionID) error {
	inner, _ := split(id, 0)
	if err := p.Provider.Deregister(inner); err != nil {
		return err
	}
	if whole, ok := p.mapped.LoadAndDelete(id); ok {
		return whole.(*rdma.Memory).Close()
	}
	return nil
}

func (p *provider) Grant(g rdma.Grant) error {
	g.Ranges = slices.Clone(g.Ranges)
	for i := range g.Ranges {
		r := &g.Ranges[i]
		r.Region, r.Offset = split(r.Region, r.Offset)
	}
	return p.Provider.Grant(g)
}

func (p *provider) Post(s rdma.SessionID, ws []*rdma.Write) error {
	moved := make([]*rdma.Write, len(ws))
	for n, w := range ws {
		moved[n] = &rdma.Write{ID: w.ID, Tag: w.Tag, Grant: w.Grant, Priority: w.Priority, Copies: slices.Clone(w.Copies)}
		for i := range w.Copies {
			for _, at := range []*rdma.Place{&moved[n].Copies[i].Source, &moved[n].Copies[i].Target} {
				at.Region, at.Offset = split(at.Region, at.Offset)
			}
		}
	}
	return p.Provider.Post(s, moved)
}
