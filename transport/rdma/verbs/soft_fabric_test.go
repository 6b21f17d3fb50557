package verbs

import (
	"net"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// soft is an in-process fabric. Its queue pairs behave like reliable connections, and tests
// inject hardware faults into them. One mutex guards all of it.
type soft struct {
	mu     sync.Mutex
	nics   map[string]*softNIC
	queues map[uint32]*softQueue // by number; free numbers are reused at once
	keys   uint32
	cut    map[[2]string]bool // packets from the first to the second device are lost

	// Set by tests before they start.
	retry        time.Duration // how long a sender tries
	onOpen       func(n *softNIC)
	onNew        func(q *softQueue)               // called for each new queue pair
	lag          func() time.Duration             // delay of each request
	late         func() time.Duration             // delay of a late request; nil means twice retry
	slow         func(q *softQueue) time.Duration // delay of each destroy
	onPlace      func(Status)                     // receives the result of each late request
	injected     func(from *softQueue) injected   // chooses each request's outcome
	refuse       func(want queueSize) error       // may reject a new queue pair
	limit        func(device string) Limits       // nil: softLimits
	deny         func(w window, x access) error   // may reject a registration
	visibleAfter time.Duration                    // delay until writes to device memory are visible without a read-back

	wire     time.Duration                           // time of each request, except on a loopback queue pair
	idlePoll time.Duration                           // time of a poll that finds nothing. Without it, a stripe that spins would stop virtual time
	onLanded func(from, to *softNIC, r *softRequest) // called for each request that a device has carried out
}

// injected is the injected outcome of a request.
type injected uint8

const (
	arrives   injected = iota
	noAnswer           // it lands, but fails at the sender
	isLate             // it fails at the sender, then lands
	flushOnly          // the sender's queue pair fails with only flush errors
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

// sever cuts or restores the path between two devices.
func (f *soft) sever(a, b string, lost bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cut[[2]string{a, b}], f.cut[[2]string{b, a}] = lost, lost
}

type softNIC struct {
	fabric *soft
	name   string
	port   int
	events chan deviceEvent
	closed chan struct{}
	memory map[uint32]*softMemory // by key
	unseen []softWrite            // writes to device memory that are not yet visible, oldest first
	due    time.Time              // when unseen becomes visible
	prompt bool                   // its writes to device memory need no flush
}

// softWrite is a write to device memory that is not yet visible.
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

type softMemory struct {
	nic     *softNIC
	key     uint32
	addr    uint64
	bytes   []byte
	remote  bool
	read    bool
	relaxed bool
	mapped  []byte // for device memory, the mapping in which bytes lies
}

func (n *softNIC) register(w window, x access) (registration, error) {
	f := n.fabric
	if f.deny != nil {
		if err := f.deny(w, x); err != nil {
			return nil, err
		}
	}
	m := &softMemory{nic: n, addr: w.addr, remote: x.remote, read: x.read, relaxed: x.relaxed}
	if w.dmabuf >= 0 {
		// As in the kernel, the offset may lie inside a page, but only where the address does.
		inPage := w.offset % uint64(unix.Getpagesize())
		if inPage != w.addr%uint64(unix.Getpagesize()) {
			return nil, &MemoryError{Device: n.name, Bytes: w.bytes, DMABuf: true, Err: syscall.EINVAL}
		}
		b, err := unix.Mmap(w.dmabuf, int64(w.offset-inPage), int(inPage+w.bytes), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return nil, &MemoryError{Device: n.name, Bytes: w.bytes, DMABuf: true, Err: err.(syscall.Errno)}
		}
		m.bytes, m.mapped = b[inPage:], b
	} else {
		m.bytes = unsafe.Slice(*(**byte)(unsafe.Pointer(&w.addr)), w.bytes) // host memory, given as a numeric address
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
	if m.mapped != nil {
		m.nic.showLocked()
		return unix.Munmap(m.mapped)
	}
	return nil
}

// at returns registered memory, or nil if the key or the range is invalid.
func (n *softNIC) at(key uint32, addr uint64, bytes uint64, remote bool) []byte {
	m := n.memory[key]
	if m == nil || remote && !m.remote || addr < m.addr || addr+bytes > m.addr+uint64(len(m.bytes)) || addr+bytes < addr {
		return nil
	}
	return m.bytes[addr-m.addr:][:bytes]
}

// placeLocked writes to registered memory. In device memory the bytes appear later, or when the
// same card reads back.
func (n *softNIC) placeLocked(key uint32, place, bytes []byte) {
	if n.fabric.visibleAfter == 0 || n.prompt || n.memory[key].mapped == nil {
		copy(place, bytes)
		return
	}
	if len(n.unseen) == 0 {
		n.due = time.Now().Add(n.fabric.visibleAfter)
		time.AfterFunc(n.fabric.visibleAfter, func() {
			n.fabric.mu.Lock()
			defer n.fabric.mu.Unlock()
			n.showLocked()
		})
	}
	n.unseen = append(n.unseen, softWrite{place, bytes})
}

// showOverdue makes the writes visible whose time has come. On a busy machine their timer may run
// later than one that was set to outlast it.
func (f *soft) showOverdue() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range f.nics {
		if time.Now().After(n.due) {
			n.showLocked()
		}
	}
}

// showLocked makes all pending writes to device memory visible.
func (n *softNIC) showLocked() {
	for _, x := range n.unseen {
		copy(x.place, x.bytes)
	}
	n.unseen = nil
}
