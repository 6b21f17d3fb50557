package verbs

import (
	"net"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// soft is a fabric in software: devices of this process, whose queue pairs keep to the
// rules of reliable connections, and fail in the ways of hardware when a test says so.
// One lock guards all of it: what is slow here is slow in the open.
type soft struct {
	mu     sync.Mutex
	nics   map[string]*softNIC
	queues map[uint32]*softQueue // by number; a number that is free is used again at once
	keys   uint32
	cut    map[[2]string]bool // packets from the first to the second device are lost

	// What tests set before they start.
	retry    time.Duration // how long a sender tries
	onOpen   func(n *softNIC)
	onNew    func(q *softQueue)               // of each queue pair that is made
	lag      func() time.Duration             // of each request
	late     func() time.Duration             // of a request that is late; nil: twice retry
	slow     func(q *softQueue) time.Duration // of each destroy
	onPlace  func(Status)                     // of a request that was late
	injected func(from *softQueue) injected   // of each request
	refuse   func(want queueSize) error       // of a queue pair that is asked for
	limit    func(device string) Limits       // nil: softLimits
	deny     func(w window, x access) error   // of a registration
	shy      time.Duration                    // until a device sees what was written to its memory, and nobody reads back
}

// fate is what becomes of a request.
type injected uint8

const (
	arrives   injected = iota
	noAnswer           // it lands, and the sender is told that it did not
	isLate             // the sender is told that it did not land, and then it does
	flushOnly          // the sender's queue pair goes into error, and no request says why
)

func newSoft() *soft {
	return &soft{nics: map[string]*softNIC{}, queues: map[uint32]*softQueue{}, cut: map[[2]string]bool{}, retry: 30 * time.Millisecond}
}

var softLimits = Limits{MaxMR: 1 << 40, MaxMRs: 1 << 20, MaxQP: 1 << 16, MaxQPWR: 4096, MaxSGE: 16, MaxCQE: 1 << 20, MTU: 4096, MaxMTU: 4096, MaxMsg: 1 << 30, GIDs: 8}

func (f *soft) open(device string, port int) (nic, error) {
	n := &softNIC{fabric: f, name: device, port: port, events: make(chan deviceEvent, 64), closed: make(chan struct{}), memory: map[uint32]*softMemory{}}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.nics[device] != nil {
		return nil, &CallError{Call: "ibv_open_device", Device: device, Err: syscall.EBUSY}
	}
	f.nics[device] = n
	if f.onOpen != nil {
		f.onOpen(n)
	}
	return n, nil
}

// sever loses or heals what goes from one device to another, both ways.
func (f *soft) sever(a, b string, lost bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cut[[2]string{a, b}], f.cut[[2]string{b, a}] = lost, lost
}

// softNIC is a device.
type softNIC struct {
	fabric *soft
	name   string
	port   int
	events chan deviceEvent
	closed chan struct{}
	memory map[uint32]*softMemory // by key
	unseen []softWrite            // on their way to memory of devices, oldest first
}

// softWrite are written to memory of a device, and not visible there.
type softWrite struct{ place, bytes []byte }

func (n *softNIC) limits() Limits {
	if n.fabric.limit != nil {
		return n.fabric.limit(n.name)
	}
	return softLimits
}

func (n *softNIC) next() (deviceEvent, error) {
	select {
	case ev := <-n.events:
		return ev, nil
	case <-n.closed:
		return deviceEvent{}, net.ErrClosed
	}
}

func (n *softNIC) close() error {
	n.fabric.mu.Lock()
	defer n.fabric.mu.Unlock()
	close(n.closed)
	delete(n.fabric.nics, n.name)
	if len(n.memory) > 0 {
		return &CallError{Call: "ibv_dealloc_pd", Device: n.name, Err: syscall.EBUSY}
	}
	for _, q := range n.fabric.queues {
		if q.nic == n {
			return &CallError{Call: "ibv_close_device", Device: n.name, Err: syscall.EBUSY}
		}
	}
	return nil
}

// softMemory is a registration.
type softMemory struct {
	nic    *softNIC
	key    uint32
	addr   uint64
	bytes  []byte
	remote bool
	read   bool
	mapped bool // bytes are a mapping of its own, of memory of a device
}

func (n *softNIC) register(w window, x access) (registration, error) {
	f := n.fabric
	if f.deny != nil {
		if err := f.deny(w, x); err != nil {
			return nil, err
		}
	}
	m := &softMemory{nic: n, addr: w.addr, remote: x.remote, read: x.read}
	if w.dmabuf >= 0 {
		b, err := unix.Mmap(w.dmabuf, int64(w.offset), int(w.bytes), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return nil, &MemoryError{Device: n.name, Bytes: w.bytes, DMABuf: true, Err: err.(syscall.Errno)}
		}
		m.bytes, m.mapped = b, true
	} else {
		m.bytes = unsafe.Slice(*(**byte)(unsafe.Pointer(&w.addr)), w.bytes) // memory of the host, whose address is a number here
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.keys++
	m.key = f.keys * 257
	n.memory[m.key] = m
	return m, nil
}

func (m *softMemory) keys() (local, remote uint32) { return m.key, m.key }

func (m *softMemory) deregister() error {
	f := m.nic.fabric
	f.mu.Lock()
	defer f.mu.Unlock()
	if m.nic.memory[m.key] != m {
		return &CallError{Call: "ibv_dereg_mr", Device: m.nic.name, Err: syscall.EINVAL}
	}
	delete(m.nic.memory, m.key)
	if m.mapped {
		m.nic.showLocked()
		return unix.Munmap(m.bytes)
	}
	return nil
}

// at is n bytes of registered memory, nil when the key or the place is wrong.
func (n *softNIC) at(key uint32, addr uint64, bytes uint64, remote bool) []byte {
	m := n.memory[key]
	if m == nil || remote && !m.remote || addr < m.addr || addr+bytes > m.addr+uint64(len(m.bytes)) || addr+bytes < addr {
		return nil
	}
	return m.bytes[addr-m.addr:][:bytes]
}

// placeLocked writes bytes to registered memory. A device sees them later, unless somebody reads
// its memory back by way of the same card.
func (n *softNIC) placeLocked(key uint32, place, bytes []byte) {
	if n.fabric.shy == 0 || !n.memory[key].mapped {
		copy(place, bytes)
		return
	}
	if len(n.unseen) == 0 {
		time.AfterFunc(n.fabric.shy, func() {
			n.fabric.mu.Lock()
			defer n.fabric.mu.Unlock()
			n.showLocked()
		})
	}
	n.unseen = append(n.unseen, softWrite{place, bytes})
}

// showLocked makes everything visible that was written to memory of devices.
func (n *softNIC) showLocked() {
	for _, x := range n.unseen {
		copy(x.place, x.bytes)
	}
	n.unseen = nil
}
