package shm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"kvferry/transport/rdma/internal/memfd"

	"golang.org/x/sys/unix"
)

// mapping is shared memory as this process sees it.
type mapping struct {
	bytes []byte
	unmap func() error
}

// mapShared maps n bytes of a memfd, aligned so that the kernel can use huge pages.
func mapShared(fd int, n uint64, protection int) (*mapping, error) {
	bytes, unmap, err := memfd.Map(fd, n, protection)
	if err != nil {
		return nil, err
	}
	return &mapping{bytes, unmap}, nil
}

// release unmaps it. It cannot fail for a range that was mapped.
func (m *mapping) release() {
	m.bytes = nil
	if err := m.unmap(); err != nil {
		panic(fmt.Sprintf("shm: unmap: %v", err))
	}
}

// at is a word that the other process reads or writes too. It is touched only by
// the operations of sync/atomic.
func (m *mapping) at(offset uint64) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&m.bytes[offset]))
}

func (m *mapping) at32(offset uint64) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&m.bytes[offset]))
}

// newShared makes n bytes of zeros, mapped for writing, and the file to hand over.
// It can neither grow nor shrink. With readOnly nobody can write to it but through
// this mapping.
func newShared(name string, n uint64, seals int) (*mapping, *os.File, error) {
	f, err := memfd.Create(name, n)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	m, err := mapShared(int(f.Fd()), n, unix.PROT_READ|unix.PROT_WRITE)
	if err != nil {
		_ = f.Close()
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := memfd.Seal(f, seals); err != nil {
		m.release()
		_ = f.Close()
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	return m, f, nil
}

// openShared maps what a peer handed over. A file that its owner can shrink would
// be the end of this process, by SIGBUS.
func openShared(fd int, n uint64, protection int) (*mapping, error) {
	size, err := memfd.Size(fd)
	if err != nil {
		return nil, err
	}
	if size < n {
		return nil, fmt.Errorf("it has %d bytes, want %d", size, n)
	}
	return mapShared(fd, n, protection)
}

// collapse gives huge pages to the parts of a memfd of which half is there already,
// slowly, until ctx is done. It changes how fast the memory is, never what is in it: where
// the kernel has no MADV_COLLAPSE, or no huge page to give, it fails silently.
func collapse(ctx context.Context, m *mapping) {
	defer m.release()
	page := os.Getpagesize()
	resident := make([]byte, memfd.HugeBytes/page)
	for rest := m.bytes; len(rest) >= memfd.HugeBytes && ctx.Err() == nil; rest = rest[memfd.HugeBytes:] {
		part := rest[:memfd.HugeBytes]
		_, _, e := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&part[0])), memfd.HugeBytes, uintptr(unsafe.Pointer(&resident[0])))
		if e != 0 {
			return
		}
		there := 0
		for _, r := range resident {
			there += int(r & 1)
		}
		if 2*there < len(resident) {
			continue // what nobody uses is not taken from the machine
		}
		began := time.Now()
		if err := unix.Madvise(part, unix.MADV_COLLAPSE); errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOMEM) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(collapseRest * time.Since(began)):
		}
	}
}
