package hostbench

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"unsafe"

	"kvferry/internal/base/nullcard"
	"kvferry/internal/engine"
	"kvferry/internal/ring"
	"kvferry/internal/socket"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// regionStride separates the made-up addresses of a rank's regions.
const regionStride = 1 << 38

// rank is an engine on a made-up GPU. It answers orders without copying, except those of probes.
type rank struct {
	host   *host
	engine socket.Engine
	ring   *rdma.Memory // the node closes it
	probes *rdma.Memory // the only device memory that exists; nil if the cache is not exported
	ends   sync.Map     // a channel for the result, by handle
	orders chan engine.Notice
	stop   chan struct{}
	served sync.WaitGroup
}

func (r *rank) attach(role messages.Role, instance string, layout *kv.Instance, gpu int, export bool) (err error) {
	own, one := layout.Engines[gpu], *layout
	a := &socket.Attachment{Role: role, Instance: instance, Rank: own.Rank, Layout: &one, SlotBytes: slotBytes}
	if export {
		own.RegionBytes = append(slices.Clone(own.RegionBytes), slots*ring.ProbeBytes)
		if a.Memory, err = r.export(own.RegionBytes, gpu); err != nil {
			return err
		}
	}
	if r.host.ring != nil {
		r.ring, err = rdma.MapMemory("ring", r.host.ring.File())
	} else {
		a.SlotBytes = smallSlotBytes
		r.ring, err = rdma.NewMemory("ring", slots*smallSlotBytes)
	}
	if err != nil {
		return err
	}
	a.Memory, one.Engines = append(a.Memory, r.ring), []kv.Engine{own}
	r.orders, r.stop = make(chan engine.Notice, 2*slots), make(chan struct{}) // each copy holds a slot, and sums are fewer
	if r.engine, err = socket.HostOf(r.host.node).Attach(r.host.labels, a, r.notify); err != nil {
		return err
	}
	r.served.Go(r.serve)
	return nil
}

// export returns device memory of the given sizes. The last region is the one for probes.
func (r *rank) export(sizes []uint64, gpu int) (all []*rdma.Memory, err error) {
	if r.probes, err = rdma.NewMemory("probes", sizes[len(sizes)-1]); err != nil {
		return nil, err
	}
	for i, bytes := range sizes {
		d := rdma.DMABuf{File: r.probes.File(), Addr: nullcard.Unmapped + uint64(i)*regionStride, Bytes: bytes}
		if i == len(sizes)-1 {
			d.Addr = uint64(uintptr(unsafe.Pointer(&r.probes.Bytes()[0])))
		}
		m, err := rdma.NewDeviceMemory("gpu", d)
		if err != nil {
			return nil, err
		}
		m.SetNear(rdma.Near{PCI: gpuAddress(gpu)})
		all = append(all, m)
	}
	return all, nil
}

func (r *rank) notify(notice engine.Notice) {
	switch n := notice.(type) {
	case engine.Order, engine.SumOrder:
		r.orders <- n
	case engine.Complete:
		r.end(n.Handle, nil)
	case engine.Failed:
		r.end(n.Handle, fmt.Errorf("a room failed: %s", n.Cause.GetText()))
	}
}

func (r *rank) end(h engine.Handle, err error) {
	if ends, ok := r.ends.LoadAndDelete(h); ok {
		ends.(chan error) <- err
	}
}

func (r *rank) serve() {
	for {
		select {
		case o := <-r.orders:
			r.engine.Send(r.answer(o))
		case <-r.stop:
			return
		}
	}
}

// answer carries out only probes. The rest of the cache does not exist, and counts as zeros.
func (r *rank) answer(order engine.Notice) engine.Done {
	if o, ok := order.(engine.SumOrder); ok {
		var results []byte
		for i := range o.Table.Len() {
			p := o.Table.Piece(i)
			results = binary.LittleEndian.AppendUint64(append(results, make([]byte, 8)...), p.Units*p.Count[0]*p.Count[1]*p.Bytes)
		}
		return engine.Done{Sums: []ring.SumAnswer{{Order: o.ID, Results: results}}}
	}
	o := order.(engine.Order)
	if o.Bytes == ring.ProbeBytes && r.probes != nil {
		(*ring.Order)(&o).Apply(func(uint64) []byte { return r.probes.Bytes() }, r.ring.Bytes())
	} else {
		r.host.gathered.Add(o.Bytes)
	}
	return engine.Done{Orders: []uint64{o.ID}}
}

func (r *rank) close() error {
	if r.stop != nil {
		close(r.stop)
		r.served.Wait()
	}
	if r.probes == nil {
		return nil
	}
	return r.probes.Close()
}
