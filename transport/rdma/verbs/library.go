package verbs

import (
	"errors"
	"fmt"
	"syscall"
)

const libraryName = "libibverbs.so.1"

// Limits holds the capabilities of a device and one of its ports.
type Limits struct {
	Firmware  string
	MaxMR     uint64 // bytes of one registration
	MaxMRs    int
	MaxQP     int
	MaxQPWR   int // work requests of a queue pair's send or receive queue
	MaxSGE    int // scatter/gather entries per work request
	MaxCQE    int // entries of a completion queue
	MTU       int // the active MTU in bytes
	MaxMTU    int // bytes
	MaxMsg    uint32
	GIDs      int // entries of the port's table
	DeviceCap uint32
}

// LoadError reports that libibverbs cannot be loaded. The other providers work without it.
type LoadError struct {
	Text string
	Hint string // how to fix it, or ""
}

func (e *LoadError) Error() string {
	text := "verbs: libibverbs cannot be loaded: " + e.Text
	if e.Hint != "" {
		text += " (" + e.Hint + ")"
	}
	return text
}

// CallError reports a failed libibverbs call. It matches fs.ErrNotExist if a device cannot be opened because its file is missing.
type CallError struct {
	Call   string
	Device string
	Err    syscall.Errno
}

func (e *CallError) Error() string {
	text := fmt.Sprintf("verbs: %s of %s: %v", e.Call, e.Device, e.Err)
	switch {
	case e.Call == "ibv_get_device_list" && e.Err == syscall.ENOENT:
		text += ": its file in /dev/infiniband is missing; in a container, give it the device"
	case e.Call == "ibv_open_device" && (e.Err == syscall.EACCES || e.Err == syscall.EPERM || e.Err == syscall.ENOENT):
		text += ": this user may not open /dev/infiniband/uverbs*; in a container, give it the device"
	case e.Err == syscall.ENOSYS:
		text += ": the kernel has no ib_uverbs (modprobe ib_uverbs)"
	case (e.Call == "ibv_get_device_list" || e.Call == "ibv_open_device") && e.Err == syscall.ENODEV:
		text += ": the library does not know the device: is its provider (ibverbs-providers, rdma-core) installed, or the vendor's library that matches the host's driver?"
	}
	return text
}

func (e *CallError) Unwrap() error { return e.Err }

// mtuBytes converts an ibv_mtu value to bytes, or returns 0 if it is invalid.
func mtuBytes(code int) int {
	if code < 1 || code > 5 {
		return 0
	}
	return 128 << code
}

// mtuCode converts bytes to an ibv_mtu value, or returns 0 if there is none.
func mtuCode(bytes int) int {
	for code := 1; code <= 5; code++ {
		if mtuBytes(code) == bytes {
			return code
		}
	}
	return 0
}

var errPort = errors.New("want 1 to 255")
