package verbs

import (
	"syscall"
	"testing"
	"time"
)

// SoftCards returns the providers of two hosts on a software fabric, for tests of whole nodes. What they write to
// device memory stays invisible until they flush it. With refuse, they refuse such memory.
func SoftCards(t *testing.T, refuse bool) [2]*Provider {
	f := newSoft()
	f.visibleAfter = time.Hour
	a := softNode(t, f, "a", 2)
	f.deny = func(w window, _ access) error {
		if refuse && w.dmabuf >= 0 {
			return &MemoryError{Device: "b0", Bytes: w.bytes, DMABuf: true, Err: syscall.EFAULT}
		}
		return nil
	}
	return [2]*Provider{a, softNode(t, f, "b", 2)}
}
