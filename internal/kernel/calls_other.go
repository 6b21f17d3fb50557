//go:build !linux || kvferry_portable

package kernel

import (
	"errors"
	"net/netip"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The files for Linux document the names of this file.

const IsLinux = false

const OpenFiles = "/dev/fd"

const SealShrink, SealFutureWrite, MsgCloseOnExec, SockNonblock, SockCloseOnExec, PollHangUp = 0, 0, 0, 0, 0, 0

type TCPInfo struct {
	Probes                          uint8
	Unacked, Last_ack_recv, Snd_mss uint32
}

type Credentials struct {
	Pid      int32
	Uid, Gid uint32
}

func Readv(fd uintptr, v []unix.Iovec) (int, unix.Errno)  { return vectored(unix.Readv, fd, v) }
func Writev(fd uintptr, v []unix.Iovec) (int, unix.Errno) { return vectored(unix.Writev, fd, v) }

// vectored goes through the C library, because macOS does not keep the numbers of its calls stable.
func vectored(call func(int, [][]byte) (int, error), fd uintptr, v []unix.Iovec) (int, unix.Errno) {
	parts := make([][]byte, len(v))
	for i := range v {
		parts[i] = unsafe.Slice(v[i].Base, v[i].Len)
	}
	n, err := call(int(fd), parts)
	e, _ := errors.AsType[unix.Errno](err)
	return max(n, 0), e
}

func IsHuge(int) bool                                      { return false }
func Futex(unsafe.Pointer, uintptr, uint32, time.Duration) {}
func SetUserTimeout(uintptr, time.Duration) error          { return nil }
func LimitRetries(uintptr, time.Duration)                  {}
func PreferCubic(uintptr)                                  {}
func SignalThread(s unix.Signal)                           { _ = unix.Kill(unix.Getpid(), s) }
func DieWithParent() *syscall.SysProcAttr                  { return &syscall.SysProcAttr{} }

func SocketOwner(_, _ netip.AddrPort) (user uint64, found bool) { return 0, false }

func Allocate(int, int64, int64) error          { return ErrNotLinux }
func Memfd(string) (int, error)                 { return -1, ErrNotLinux }
func Seal(uintptr, int) error                   { return ErrNotLinux }
func Seals(int) (int, error)                    { return 0, ErrNotLinux }
func Collapse([]byte) error                     { return ErrNotLinux }
func Lock(uintptr, *unix.Flock_t) error         { return ErrNotLinux }
func FindLock(uintptr, *unix.Flock_t) error     { return ErrNotLinux }
func Timer() (int, error)                       { return -1, ErrNotLinux }
func SetTimer(int, time.Duration) error         { return ErrNotLinux }
func TCPInfoOf(uintptr) (*TCPInfo, error)       { return nil, ErrNotLinux }
func PeerCredentials(int) (*Credentials, error) { return nil, ErrNotLinux }
func PeerGroups(uintptr) ([]uint32, error)      { return nil, ErrNotLinux }
func PeerPidfd(int) (int, error)                { return -1, ErrNotLinux }
func Pidfd(int) (int, error)                    { return -1, ErrNotLinux }
