package efa

import "unsafe"

// device is an open card. Only a build with cgo has one. No object is used again after a call to release it, even if that
// call has failed: some versions of libefa have freed half of it by then.
type device interface {
	// readBytesMost returns the size limit of one request.
	readBytesMost() uint64

	// register lets this card write the memory, and lets peers read it.
	register(address, bytes uint64) (registration, error)
	deregister(registration) error

	newHandle(gid) (*handle, error)
	destroyHandle(*handle) error

	newQueue() (queue, error)
	close() error
}

// queue is a queue pair with its own completion queue. It reaches any peer, and has one user at a time.
type queue interface {
	number() uint32

	// post starts requests. At most queueDepth may be open.
	post([]request) error

	// poll returns how many more requests have completed, or the error of a failed one.
	poll() (int, error)

	// destroy cancels the open requests. After an error they may still be carried out.
	destroy() error
}

// gid is a card's address.
type gid [16]byte

// handle is an address handle: one local card's way to one remote card.
type handle struct{ ah unsafe.Pointer }

type registration struct {
	mr                  unsafe.Pointer
	localKey, remoteKey uint32
}

// request is one RDMA read.
type request struct {
	handle         *handle
	responder      uint32
	from, to       uint64
	fromKey, toKey uint32
	bytes          uint32
}
