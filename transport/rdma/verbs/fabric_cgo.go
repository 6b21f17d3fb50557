//go:build cgo && linux && !kvferry_portable

package verbs

// #include <stdlib.h>
// #include "shim.h"
import "C"

import (
	"fmt"
	"math"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

type libibverbs struct{}

var _ fabric = libibverbs{}

// openFabric loads the library. The error is a *LoadError.
func openFabric() (fabric, error) {
	if _, err := Open(); err != nil {
		return nil, err
	}
	return libibverbs{}, nil
}

// adapter implements nic with libibverbs.
type adapter struct {
	name    string
	port    int
	limit   Limits
	context *C.struct_kv_context
	pd      *C.struct_kv_pd
	events  *os.File // a duplicate of the device's event descriptor

	mu     sync.Mutex
	queues map[unsafe.Pointer]uint32 // number of the queue pair, by completion queue
}

func (a *adapter) call(what string, e C.int) error {
	if e == 0 {
		return nil
	}
	return &CallError{Call: what, Device: a.name, Err: syscall.Errno(e)}
}

func (libibverbs) open(device string, port int) (nic, error) {
	limits, err := (&Library{}).Limits(device, port)
	if err != nil {
		return nil, err
	}
	name := C.CString(device)
	defer C.free(unsafe.Pointer(name))
	a := &adapter{name: device, port: port, limit: limits, queues: map[unsafe.Pointer]uint32{}}
	var what *C.char
	if e := C.kv_open(name, &a.context, &what); e != 0 {
		return nil, a.call(C.GoString(what), e)
	}
	if e := C.kv_alloc_pd(a.context, &a.pd); e != 0 {
		C.kv_close(a.context)
		return nil, a.call("ibv_alloc_pd", e)
	}
	if a.events, err = pollable(int(a.context.async_fd), device+" events"); err != nil {
		C.kv_dealloc_pd(a.pd)
		C.kv_close(a.context)
		return nil, fmt.Errorf("verbs: events of %s: %w", device, err)
	}
	return a, nil
}

// pollable makes a library descriptor non-blocking, and returns a duplicate for Go's poller.
func pollable(fd int, name string) (*os.File, error) {
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, err
	}
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(own), name), nil
}

// await calls take until it returns anything but EAGAIN, and waits for f between calls.
func await(f *os.File, take func() C.int) (C.int, error) {
	raw, err := f.SyscallConn()
	if err != nil {
		return 0, err
	}
	var e C.int
	err = raw.Read(func(uintptr) bool {
		e = take()
		return syscall.Errno(e) != syscall.EAGAIN
	})
	return e, err
}

// limits asks the device again. If that fails, it returns what the device said at first.
func (a *adapter) limits() Limits {
	if now, err := (&Library{}).Limits(a.name, a.port); err == nil {
		return now
	}
	return a.limit
}

func (a *adapter) next() (deviceEvent, error) {
	var kind C.int
	var number C.uint32_t
	var cq unsafe.Pointer
	e, err := await(a.events, func() C.int { return C.kv_take_async_event(a.context, &kind, &number, &cq) })
	if err == nil {
		err = a.call("ibv_get_async_event", e)
	}
	if err != nil {
		return deviceEvent{}, err
	}
	switch kind {
	case C.KV_EVENT_CQ_ERR:
		a.mu.Lock()
		defer a.mu.Unlock()
		return deviceEvent{kind: eventQueue, queue: a.queues[cq], text: "completion queue error"}, nil
	case C.KV_EVENT_QP_FATAL:
		return deviceEvent{kind: eventQueue, queue: uint32(number), text: "queue pair fatal error"}, nil
	case C.KV_EVENT_QP_REQ_ERR:
		return deviceEvent{kind: eventQueue, queue: uint32(number), text: "invalid request from the peer"}, nil
	case C.KV_EVENT_QP_ACCESS_ERR:
		return deviceEvent{kind: eventQueue, queue: uint32(number), text: "access violation by the peer"}, nil
	case C.KV_EVENT_DEVICE_FATAL:
		return deviceEvent{kind: eventDevice, text: "device fatal error"}, nil
	case C.KV_EVENT_PORT_ERR:
		return deviceEvent{kind: eventPortDown, port: int(number), text: "port error"}, nil
	case C.KV_EVENT_PORT_ACTIVE:
		return deviceEvent{kind: eventPort, port: int(number), text: "port active"}, nil
	case C.KV_EVENT_LID_CHANGE:
		return deviceEvent{kind: eventPort, port: int(number), text: "LID change"}, nil
	case C.KV_EVENT_GID_CHANGE:
		return deviceEvent{kind: eventPort, port: int(number), text: "GID change"}, nil
	}
	return deviceEvent{text: fmt.Sprintf("event %d", kind)}, nil
}

func (a *adapter) close() error {
	_ = a.events.SetReadDeadline(time.Unix(1, 0)) // interrupts next
	_ = a.events.Close()
	if err := a.call("ibv_dealloc_pd", C.kv_dealloc_pd(a.pd)); err != nil {
		return err
	}
	return a.call("ibv_close_device", C.kv_close(a.context))
}

// memoryRegion implements registration with libibverbs.
type memoryRegion struct {
	adapter *adapter
	mr      *C.struct_kv_mr
}

func (a *adapter) register(w window, x access) (registration, error) {
	flags := C.int(C.KV_ACCESS_LOCAL_WRITE)
	if x.remote {
		flags |= C.KV_ACCESS_REMOTE_WRITE
	}
	if x.read {
		flags |= C.KV_ACCESS_REMOTE_READ
	}
	if x.relaxed {
		flags |= C.KV_ACCESS_RELAXED_ORDERING
	}
	r := &memoryRegion{adapter: a}
	var e C.int
	if w.dmabuf >= 0 {
		e = C.kv_reg_dmabuf_mr(a.pd, C.uint64_t(w.offset), C.size_t(w.bytes), C.uint64_t(w.addr), C.int(w.dmabuf), flags, &r.mr)
	} else {
		e = C.kv_reg_mr(a.pd, C.uint64_t(w.addr), C.size_t(w.bytes), flags, &r.mr)
	}
	if e == 0 {
		return r, nil
	}
	failed := &MemoryError{Device: a.name, Bytes: w.bytes, DMABuf: w.dmabuf >= 0, Limit: math.MaxUint64, Err: syscall.Errno(e)}
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_MEMLOCK, &l) == nil {
		failed.Limit = l.Cur
	}
	return nil, failed
}

func (r *memoryRegion) keys() (local, remote uint32) { return uint32(r.mr.lkey), uint32(r.mr.rkey) }

func (r *memoryRegion) deregister() error {
	return r.adapter.call("ibv_dereg_mr", C.kv_dereg_mr(r.mr))
}
