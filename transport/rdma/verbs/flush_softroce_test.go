//go:build cgo && linux && !kvferry_portable

package verbs

import (
	"errors"
	"os"
	"testing"

	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
)

// A loopback read works with the real library and kernel. It uses host memory, because
// soft-RoCE supports no other.
func TestSoftRoCELoopbackReadsMemory(t *testing.T) {
	if os.Getenv("KVFERRY_SOFTROCE") == "" {
		extent.Skip(t, "runs only in the guest of tests/processes/softroce/run")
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
	r := &region{addr: addressOf(m), bytes: flushBytes, loopless: make([]error, len(p.cards))}
	if err := c.addReadBack(r); err != nil {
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
	// For AMD's GPUs it first writes the byte that it has read last.
	scratch := &region{addr: r.addr, bytes: flushBytes, scratch: true, loopless: r.loopless}
	if err := c.addReadBack(scratch); err != nil || m.Bytes()[flushBytes-1] != 9 {
		t.Errorf("wrote %d, want 9; error %v", m.Bytes()[flushBytes-1], err)
	}
	if err := errors.Join(c.removeReadBack(r), c.removeReadBack(scratch)); err != nil {
		t.Error(err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
}
