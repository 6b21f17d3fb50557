package hostbench

import (
	"context"
	"encoding/binary"
	"fmt"
	"runtime/pprof"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/engine/sums"
	"kvferry/internal/nullcard"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// regionStride separates the made-up addresses of a rank's regions.
const regionStride = 1 << 44

// ordersMost is above the orders that a rank can have open: each copy holds a slot or an outbox slot, and other orders are fewer.
const ordersMost = 2 * (slots + outboxSlots)

// rank is an engine on a made-up GPU. It answers orders without copying, except those of probes.
type rank struct {
	host    *host
	gpu, dp int
	pools   []kv.Pool
	engine  socket.Engine
	sink    *sink
	ring    *rdma.Memory // the node closes it
	probes  *rdma.Memory // the only device memory that exists; nil if the cache is not exported
	ends    sync.Map     // a channel for the result, by handle
	grants  sync.Map     // the same for the grant of a queued request
	orders  chan engine.Notice
	stop    chan struct{}
	served  sync.WaitGroup
}

func (r *rank) attach() (err error) {
	h := r.host
	own, one := h.layout.Engines[r.gpu], *h.layout
	r.dp = own.Rank.DP
	r.pools = h.layout.Pools(own.Rank)
	a := &socket.Attachment{Role: h.role, Instance: h.name, Rank: own.Rank, Layout: &one, SlotBytes: slotBytes}
	switch h.pair.of.Path {
	case paths.Direct:
		own.RegionBytes = append(slices.Clone(own.RegionBytes), slots*ring.TestWriteBytes)
		if a.Memory, err = r.export(own.RegionBytes); err != nil {
			return err
		}
	case paths.Peer:
		a.Links = &messages.GpuLinks{Id: r.name(), Domain: []byte("rack")}
	}
	if r.sink, err = newSink(); err != nil {
		return err
	}
	if r.ring, err = rdma.MapMemory("ring", h.pair.ring.File()); err != nil {
		return err
	}
	r.ring.SetNear(rdma.Near{PCI: gpuAddress(r.gpu)})
	r.ring.SetPinned()
	a.Memory = append(a.Memory, r.ring)
	one.Engines = []kv.Engine{own}
	r.orders, r.stop = make(chan engine.Notice, ordersMost), make(chan struct{})
	if r.engine, err = socket.HostOf(h.node).Attach(h.labels, a, r.notify); err != nil {
		return err
	}
	pprof.Do(h.labels, pprof.Labels(hostLabel, engines), func(context.Context) {
		r.served.Go(r.serve)
		r.served.Go(r.sink.discard)
	})
	return makePrivate(r.ring.Bytes())
}

// makePrivate replaces a mapping by pages that exist only once they are touched. Only probes touch a ring.
func makePrivate(mapping []byte) error {
	_, err := unix.MmapPtr(-1, 0, unsafe.Pointer(&mapping[0]), uintptr(len(mapping)), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_FIXED|unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE)
	return err
}

// name identifies the GPU, and its outbox.
func (r *rank) name() []byte { return fmt.Appendf(nil, "%-31s%d", r.host.name, r.gpu) }

// export returns device memory of the given sizes. The last region is the one for probes.
func (r *rank) export(sizes []uint64) (all []*rdma.Memory, err error) {
	if r.probes, err = rdma.NewMemory("probes", sizes[len(sizes)-1]); err != nil {
		return nil, err
	}
	for i, bytes := range sizes {
		offset := uint64(i) * regionStride
		d := rdma.DMABuf{File: r.probes.File(), Offset: offset, Addr: nullcard.Unmapped + offset, Bytes: bytes}
		if i == len(sizes)-1 {
			d.Addr = uint64(uintptr(unsafe.Pointer(&r.probes.Bytes()[0])))
		}
		m, err := rdma.NewDeviceMemory("gpu", d)
		if err != nil {
			return nil, err
		}
		m.SetNear(rdma.Near{PCI: gpuAddress(r.gpu)})
		all = append(all, m)
	}
	return all, nil
}

func (r *rank) notify(notice engine.Notice) {
	switch n := notice.(type) {
	case engine.Order, engine.SumOrder, engine.Map:
		r.sink.put(n)
		r.orders <- n
	case engine.Granted:
		answer(&r.grants, n.Handle, nil)
	case engine.Complete:
		r.host.bytes.Add(n.Bytes)
		answer(&r.ends, n.Handle, nil)
	case engine.Failed:
		err := fmt.Errorf("a room failed: %s", n.Cause.GetText())
		answer(&r.grants, n.Handle, err)
		answer(&r.ends, n.Handle, err)
	}
}

// answer sends a result to the channel that waits for it, if there is one.
func answer(waiting *sync.Map, h engine.Handle, err error) {
	results, ok := waiting.LoadAndDelete(h)
	if ok {
		results.(chan error) <- err
	}
}

func (r *rank) serve() {
	for {
		select {
		case order := <-r.orders:
			switch o := order.(type) {
			case engine.Order:
				r.engine.Send(r.copied(o))
			case engine.SumOrder:
				r.engine.Send(summed(o))
			case engine.Map:
				r.engine.Send(r.mapped(o))
			}
		case <-r.stop:
			return
		}
	}
}

// copied carries out only probes. The rest of the cache does not exist.
func (r *rank) copied(o engine.Order) engine.Done {
	switch {
	case r.probes != nil && o.Table.Piece(0).Region == uint64(len(r.host.layout.Engines[r.gpu].RegionBytes)):
		(*ring.Order)(&o).Apply(func(uint64) []byte { return r.probes.Bytes() }, r.ring.Bytes())
	case o.Outbox != 0:
		r.host.outboxBytes.Add(o.Bytes)
	default:
		r.host.ringBytes.Add(o.Bytes)
	}
	return engine.Done{Orders: []uint64{o.ID}}
}

// summed answers as if the cache held zeros.
func summed(o engine.SumOrder) engine.Done {
	var results []byte
	for i := range o.Table.Len() {
		p := o.Table.Piece(i)
		results = binary.LittleEndian.AppendUint64(append(results, make([]byte, 8)...), p.Units*p.Count[0]*p.Count[1]*p.Bytes)
	}
	return engine.Done{Sums: []sums.Answer{{Order: o.ID, Results: results}}}
}

func (r *rank) mapped(o engine.Map) engine.Mapped {
	m := engine.Mapped{ID: o.ID}
	if o.Outbox == nil { // the order is to make one
		m.Outbox = &messages.Outbox{Name: r.name(), Bytes: outboxSlots*slotBytes + ring.TagBytes, Slots: outboxSlots, Handle: make([]byte, ring.HandleBytesMost), Fabric: true}
	}
	return m
}

func (r *rank) close() error {
	if r.sink != nil {
		r.sink.close()
	}
	if r.stop != nil {
		close(r.stop)
		r.served.Wait()
	}
	if r.probes == nil {
		return nil
	}
	return r.probes.Close()
}
