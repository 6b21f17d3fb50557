package bench

import (
	"os"
	"unsafe"

	"kvferry/internal/kernel"
	"kvferry/transport/rdma"
)

// pool is memory for a provider and for the baselines.
type pool struct {
	memory *rdma.Memory
	view   []byte
}

// newPool allocates and touches n bytes, in huge pages if the kernel allows it.
func newPool(name string, n uint64) (*pool, error) {
	m, err := rdma.NewMemory(name, n)
	if err != nil {
		return nil, err
	}
	p := &pool{memory: m, view: m.Bytes()}
	for i := 0; i < len(p.view); i += os.Getpagesize() {
		p.view[i] = 0
	}
	// If this fails, the pool still works but is slower.
	_ = kernel.Collapse(p.view[:n&^(hugeBytes-1)])
	return p, nil
}

// close unmaps the pool. Close all providers that use it first.
func (p *pool) close() {
	p.view = nil
	_ = p.memory.Close() // does not fail for a valid mapping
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
