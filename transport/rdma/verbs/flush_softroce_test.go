//go:build cgo && linux

package verbs

import (
	"os"
	"testing"
	"unsafe"

	"kvferry/transport/rdma"
)

// A loopback read works with the real library and kernel. It uses host memory, because
// soft-RoCE supports no other.
func TestSoftRoCELoopbackReadsMemory(t *testing.T) {
	if os.Getenv("KVFERRY_SOFTROCE") == "" {
		t.Skip("runs only in the guest of tests/processes/softroce/run")
	}
	if err := loadFrom(libraryName); err != nil {
		t.Fatal(err)
	}
	p := listenSoft(t, "rxea")
	m, err := rdma.NewMemory("loop", flushBytes)
	if err != nil {
		t.Fatal(err)
	}
	c := p.cards[0]
	r := &region{addr: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(m.Bytes())))), bytes: flushBytes, back: make([]registration, 1)}
	if r.back[0], err = c.nic.register(window{addr: r.addr, bytes: flushBytes, dmabuf: -1}, access{read: true}); err != nil {
		t.Fatal(err)
	}
	for _, b := range []byte{7, 9} {
		m.Bytes()[0] = b
		if err := c.flush([]*region{r, r, r}); err != nil {
			t.Fatal(err)
		}
		if got := c.flusher.loop.memory.Bytes()[0]; got != b {
			t.Errorf("read %d, want %d", got, b)
		}
	}
	if err := r.deregister(); err != nil {
		t.Error(err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
}
