package bench

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"kvferry/transport/rdma"
)

// pool is memory for a provider, plus a second mapping of it for the baselines. That mapping is
// aligned for huge pages, so that the baselines run as fast as possible.
type pool struct {
	memory   *rdma.Memory
	view     []byte
	reserved unsafe.Pointer
	length   uintptr // size of the reserved address range
}

// newPool allocates and touches n bytes, in huge pages if the kernel allows it.
func newPool(name string, n uint64) (*pool, error) {
	m, err := rdma.NewMemory(name, n)
	if err != nil {
		return nil, err
	}
	p := &pool{memory: m, length: uintptr(n) + hugeBytes}
	p.reserved, err = unix.MmapPtr(-1, 0, nil, p.length, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE)
	if err != nil {
		_ = m.Close()
		return nil, fmt.Errorf("pool: reserve %d bytes: %w", p.length, err)
	}
	shift := -uintptr(p.reserved) & (hugeBytes - 1)
	start, err := unix.MmapPtr(int(m.File().Fd()), 0, unsafe.Add(p.reserved, shift), uintptr(n), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_FIXED)
	if err != nil {
		p.close()
		return nil, fmt.Errorf("pool: map %d bytes: %w", n, err)
	}
	p.view = unsafe.Slice((*byte)(start), n)
	for i := 0; i < len(p.view); i += os.Getpagesize() {
		p.view[i] = 0
	}
	// If this fails, the pool still works but is slower.
	_ = unix.Madvise(p.view[:n&^(hugeBytes-1)], unix.MADV_COLLAPSE)
	return p, nil
}

// close unmaps the pool. Close all providers that use it first.
func (p *pool) close() {
	p.view = nil
	// Neither call fails for a valid mapping.
	_ = unix.MunmapPtr(p.reserved, p.length)
	_ = p.memory.Close()
}

// wordOf returns the source's word at an offset, which must be a multiple of 8. All words differ, so
// misplaced data is detected.
func wordOf(offset uint64) uint64 { return (offset/8 + 1) * 0x9e3779b97f4a7c15 }

// fill writes the source pattern.
func (p *pool) fill() {
	for at := 0; at+8 <= len(p.view); at += 8 {
		*(*uint64)(unsafe.Pointer(&p.view[at])) = wordOf(uint64(at))
	}
}
