//go:build cgo && linux && !kvferry_portable

package efa

// #cgo LDFLAGS: -ldl
// #include <stdlib.h>
// #include "shim.h"
import "C"

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

var load = sync.OnceValue(func() error {
	if _, err := verbs.Open(); err != nil {
		return borrowed{err}
	}
	return loadFrom("libefa.so.1")
})

func loadFrom(path string) error {
	name := C.CString(path)
	defer C.free(unsafe.Pointer(name))
	var text [512]C.char
	result := C.kv_efa_load(name, &text[0], C.size_t(len(text)))
	if result != 0 {
		return fmt.Errorf("libefa cannot be loaded: %s (want rdma-core 28 or newer; Debian, Ubuntu: apt-get install ibverbs-providers; RHEL: dnf install libibverbs)",
			C.GoString(&text[0]))
	}
	return nil
}

// adapter implements device with libefa.
type adapter struct {
	name    string
	context *C.struct_kv_context
	pd      *C.struct_kv_pd
	attr    C.struct_kv_efa_device_attr

	// numbers is held while a queue pair is created or destroyed. Recent versions of libefa clear a number in their table after the
	// card has freed the number, and would so erase a new queue pair that has got it meanwhile.
	numbers sync.Mutex
}

func (a *adapter) call(what string, e C.int) error {
	if e == 0 {
		return nil
	}
	return borrowed{&verbs.CallError{Call: what, Device: a.name, Err: syscall.Errno(e)}}
}

// borrowed is an error of package verbs, without the name of that provider.
type borrowed struct{ error }

func (b borrowed) Error() string { return strings.TrimPrefix(b.error.Error(), "verbs: ") }
func (b borrowed) Unwrap() error { return b.error }

// openDevice opens a card, if it can read.
func openDevice(name string) (device, error) {
	if err := load(); err != nil {
		return nil, err
	}
	text := C.CString(name)
	defer C.free(unsafe.Pointer(text))
	a := &adapter{name: name}
	var what *C.char
	if e := C.kv_open(text, &a.context, &what); e != 0 {
		return nil, a.call(C.GoString(what), e)
	}
	if err := a.start(); err != nil {
		C.kv_close(a.context)
		return nil, err
	}
	return a, nil
}

func (a *adapter) start() error {
	if e := C.kv_efa_query(a.context, &a.attr); e != 0 {
		return a.call("efadv_query_device", e)
	}
	if a.attr.device_caps&C.KV_DEVICE_ATTR_CAPS_RDMA_READ == 0 || a.attr.max_rdma_size == 0 {
		return fmt.Errorf("%s cannot read: this instance type or its driver has no RDMA reads", a.name)
	}
	return a.call("ibv_alloc_pd", C.kv_alloc_pd(a.context, &a.pd))
}

func (a *adapter) close() error {
	err := a.call("ibv_dealloc_pd", C.kv_dealloc_pd(a.pd))
	return errors.Join(err, a.call("ibv_close_device", C.kv_close(a.context)))
}

func (a *adapter) readBytesMost() uint64 { return uint64(a.attr.max_rdma_size) }

func (a *adapter) register(address, bytes uint64) (registration, error) {
	var mr *C.struct_kv_mr
	if e := C.kv_reg_mr(a.pd, C.uint64_t(address), C.size_t(bytes), C.KV_ACCESS_LOCAL_WRITE|C.KV_ACCESS_REMOTE_READ, &mr); e != 0 {
		limit := unix.Rlimit{Cur: math.MaxUint64}
		_ = unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) // only for the error's advice
		return registration{}, borrowed{&verbs.MemoryError{Device: a.name, Bytes: bytes, Limit: limit.Cur, Err: syscall.Errno(e)}}
	}
	return registration{mr: unsafe.Pointer(mr), localKey: uint32(mr.lkey), remoteKey: uint32(mr.rkey)}, nil
}

func (a *adapter) deregister(r registration) error {
	return a.call("ibv_dereg_mr", C.kv_dereg_mr((*C.struct_kv_mr)(r.mr)))
}

func (a *adapter) newHandle(to gid) (*handle, error) {
	var ah *C.struct_kv_ah
	if e := C.kv_efa_create_ah(a.pd, (*C.uint8_t)(&to[0]), &ah); e != 0 {
		return nil, a.call("ibv_create_ah", e)
	}
	return &handle{unsafe.Pointer(ah)}, nil
}

func (a *adapter) destroyHandle(h *handle) error {
	return a.call("ibv_destroy_ah", C.kv_efa_destroy_ah((*C.struct_kv_ah)(h.ah)))
}

// queuePair implements queue.
type queuePair struct {
	adapter *adapter
	cq      *C.struct_kv_cq
	qp      *C.struct_kv_qp

	// Buffers for post and poll.
	reads [queueDepth]C.struct_kv_efa_read
	done  [queueDepth]C.struct_kv_wc
}

func (a *adapter) newQueue() (queue, error) {
	q := &queuePair{adapter: a}
	if e := C.kv_create_cq(a.context, 2*queueDepth, nil, &q.cq); e != 0 { // it also serves the unused receive queue
		return nil, a.call("ibv_create_cq", e)
	}
	a.numbers.Lock()
	e := C.kv_efa_create_qp(a.pd, q.cq, queueDepth, &q.qp)
	a.numbers.Unlock()
	if e != 0 {
		C.kv_destroy_cq(q.cq)
		return nil, a.call("efadv_create_qp_ex", e)
	}
	if e := C.kv_efa_start_qp(q.qp); e != 0 {
		return nil, errors.Join(a.call("ibv_modify_qp", e), q.destroy())
	}
	return q, nil
}

func (q *queuePair) number() uint32 { return uint32(q.qp.qp_num) }

func (q *queuePair) post(requests []request) error {
	for i, r := range requests {
		q.reads[i] = C.struct_kv_efa_read{
			ah: (*C.struct_kv_ah)(r.handle.ah), qp_num: C.uint32_t(r.responder),
			from: C.uint64_t(r.from), rkey: C.uint32_t(r.fromKey),
			to: C.uint64_t(r.to), lkey: C.uint32_t(r.toKey),
			bytes: C.uint32_t(r.bytes),
		}
	}
	return q.adapter.call("ibv_wr_complete", C.kv_efa_post(q.qp, &q.reads[0], C.size_t(len(requests))))
}

func (q *queuePair) poll() (int, error) {
	n := C.kv_poll_cq(q.cq, queueDepth, &q.done[0])
	if n < 0 {
		return 0, q.adapter.call("ibv_poll_cq", -n)
	}
	for _, c := range q.done[:n] {
		if c.status != 0 {
			return 0, q.failure(c)
		}
	}
	return int(n), nil
}

// causes explains the card's own statuses. libefa reports several of them as a general error.
var causes = map[C.uint32_t]string{
	7:  "the peer's memory is not registered",
	9:  "the peer's queue pair is gone",
	13: "the peer's NIC has stopped answering",
	14: "the peer has no address handle for this NIC",
	15: "the peer's NIC has never answered",
}

func (q *queuePair) failure(c C.struct_kv_wc) error {
	cause := cmp.Or(causes[c.vendor_err], verbs.Status(c.status).String())
	return fmt.Errorf("a read of %s %w %d: %s", q.adapter.name, reads.ErrStatus, c.vendor_err, cause)
}

func (q *queuePair) destroy() error {
	q.adapter.numbers.Lock()
	e := C.kv_destroy_qp(q.qp)
	q.adapter.numbers.Unlock()
	if e == 0 {
		C.kv_destroy_cq(q.cq) // if this fails, the reads are still cancelled
	}
	return q.adapter.call("ibv_destroy_qp", e)
}
