package shm

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"unsafe"

	"kvferry/transport/rdma/internal/memfd"

	"golang.org/x/sys/unix"
)

type mapping struct {
	bytes []byte
	unmap func() error

	touched   []atomic.Uint64 // one bit for each faultAroundBytes; see prefault
	releasing sync.Mutex      // keeps release from unmapping memory during prefaultIfMapped
}

func newMapping(bytes []byte, unmap func() error) *mapping {
	return &mapping{bytes: bytes, unmap: unmap, touched: make([]atomic.Uint64, len(bytes)/faultAroundBytes/64+1)}
}

func mapShared(fd int, n uint64, protection int) (*mapping, error) {
	bytes, unmap, err := memfd.Map(fd, n, protection)
	if err != nil {
		return nil, err
	}
	return newMapping(bytes, unmap), nil
}

// release unmaps the memory, which cannot fail for a valid mapping.
func (m *mapping) release() {
	m.releasing.Lock()
	defer m.releasing.Unlock()
	m.bytes = nil
	if err := m.unmap(); err != nil {
		panic(fmt.Sprintf("shm: unmap: %v", err))
	}
}

// at returns a word that both processes access atomically.
func (m *mapping) at(offset uint64) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&m.bytes[offset]))
}

func (m *mapping) at32(offset uint64) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&m.bytes[offset]))
}

// newShared creates and maps n zero bytes, and returns the file for the peer. It seals the file
// after mapping, so with F_SEAL_FUTURE_WRITE this mapping remains the only writable one.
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

// openShared validates and maps n bytes of a file that the peer sent.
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
