package verbs

import (
	"fmt"
	"math"
	"syscall"
)

// MemoryError reports a failed memory registration.
type MemoryError struct {
	Device string
	Bytes  uint64
	DMABuf bool
	Limit  uint64 // RLIMIT_MEMLOCK; math.MaxUint64 if unlimited
	Err    syscall.Errno
	Ports  int // the kernel counts the memory as locked once per port
}

func (e *MemoryError) Error() string {
	text := fmt.Sprintf("verbs: register %d bytes with %s: %v", e.Bytes, e.Device, e.Err)
	switch {
	case e.DMABuf && (e.Err == syscall.EOPNOTSUPP || e.Err == syscall.ENOSYS):
		text += ": it is a dma-buf, which this library, kernel or driver cannot register (it needs at least rdma-core 34 and Linux 5.12, and a driver with dma-buf support)"
	case e.Err == syscall.ENOMEM && e.Limit != math.MaxUint64:
		text += ": registered memory is locked"
		if e.Ports > 1 {
			text += fmt.Sprintf(", once for each of %d ports, %d bytes", e.Ports, e.Bytes*uint64(e.Ports))
		}
		text += fmt.Sprintf(", and this process may lock %d bytes in all: raise it"+
			" (ulimit -l unlimited; LimitMEMLOCK=infinity in the systemd unit; CAP_IPC_LOCK for root in a container)", e.Limit)
	}
	return text
}

func (e *MemoryError) Unwrap() error { return e.Err }
