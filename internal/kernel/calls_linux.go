//go:build !kvferry_portable

package kernel

import (
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// IsLinux reports whether this build has the calls of Linux.
const IsLinux = true

// OpenFiles is the folder that lists this process's descriptors.
const OpenFiles = "/proc/self/fd"

// Flags that are 0 on other systems.
const (
	SealShrink      = unix.F_SEAL_SHRINK
	SealFutureWrite = unix.F_SEAL_FUTURE_WRITE
	MsgCloseOnExec  = unix.MSG_CMSG_CLOEXEC
	SockNonblock    = unix.SOCK_NONBLOCK
	SockCloseOnExec = unix.SOCK_CLOEXEC
	PollHangUp      = unix.POLLRDHUP
)

// TCPInfo is the kernel's state of a connection.
type TCPInfo = unix.TCPInfo

// Credentials identify a process and its user.
type Credentials = unix.Ucred

// Memfd returns an empty file in memory that can be sealed.
func Memfd(name string) (fd int, err error) {
	return unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
}

// Seal fixes a memfd's length permanently, and adds the extra seals.
func Seal(fd uintptr, extra int) error {
	_, err := unix.FcntlInt(fd, unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL|extra)
	return err
}

// Seals returns a memfd's seals.
func Seals(fd int) (int, error) { return unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0) }

// Allocate allocates n bytes of a file from an offset.
func Allocate(fd int, at, n int64) error { return unix.Fallocate(fd, 0, at, n) }

// IsHuge reports whether a file's pages come from the pool of huge pages.
func IsHuge(fd int) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(fd, &fs) == nil && fs.Type == unix.HUGETLBFS_MAGIC
}

// Collapse moves memory into huge pages.
func Collapse(memory []byte) error { return unix.Madvise(memory, unix.MADV_COLLAPSE) }

// Lock sets a lock that belongs to the open file description. It does not wait.
func Lock(fd uintptr, lock *unix.Flock_t) error { return unix.FcntlFlock(fd, unix.F_OFD_SETLK, lock) }

// FindLock replaces lock by one that conflicts with it, or by F_UNLCK.
func FindLock(fd uintptr, lock *unix.Flock_t) error {
	return unix.FcntlFlock(fd, unix.F_OFD_GETLK, lock)
}

// Futex waits for a word, for at most pause, or wakes those who wait. Errors amount to a spurious wake-up.
func Futex(at unsafe.Pointer, op uintptr, value uint32, pause time.Duration) {
	t := unix.NsecToTimespec(pause.Nanoseconds())
	_, _, _ = unix.Syscall6(unix.SYS_FUTEX, uintptr(at), op, uintptr(value), uintptr(unsafe.Pointer(&t)), 0, 0)
}

// Timer returns a timerfd that does not block.
func Timer() (fd int, err error) {
	return unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
}

// SetTimer makes a timerfd expire once, after d.
func SetTimer(fd int, d time.Duration) error {
	return unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil)
}

// Readv makes one readv.
func Readv(fd uintptr, v []unix.Iovec) (int, unix.Errno) { return vectored(unix.SYS_READV, fd, v) }

// Writev makes one writev.
func Writev(fd uintptr, v []unix.Iovec) (int, unix.Errno) { return vectored(unix.SYS_WRITEV, fd, v) }

func vectored(trap, fd uintptr, v []unix.Iovec) (int, unix.Errno) {
	n, _, e := unix.Syscall(trap, fd, uintptr(unsafe.Pointer(&v[0])), uintptr(len(v)))
	if e != 0 {
		return 0, e
	}
	return int(n), 0
}

// SetUserTimeout sets a socket's TCP_USER_TIMEOUT.
func SetUserTimeout(fd uintptr, d time.Duration) error {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
}

// LimitRetries limits the pause between a socket's retransmissions, since Linux 6.15.
func LimitRetries(fd uintptr, most time.Duration) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, int(most.Milliseconds()))
}

// PreferCubic gives a socket the congestion control cubic, if it is available.
func PreferCubic(fd uintptr) {
	_ = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic")
}

// TCPInfoOf returns the state of a connection.
func TCPInfoOf(fd uintptr) (*TCPInfo, error) {
	return unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
}

// PeerCredentials returns those of the process at the other end of a Unix socket.
func PeerCredentials(fd int) (*Credentials, error) {
	return unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
}

// PeerGroups returns the supplementary groups that that process had when it connected.
func PeerGroups(fd uintptr) ([]uint32, error) {
	groups := make([]uint32, 1<<16) // NGROUPS_MAX
	size := uint32(4 * len(groups))
	_, _, e := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS, uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&size)), 0)
	if e != 0 {
		return nil, e
	}
	return groups[:size/4], nil
}

// PeerPidfd returns a pidfd of that process, since Linux 6.5.
func PeerPidfd(fd int) (int, error) {
	return unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEERPIDFD)
}

// Pidfd returns a pidfd of a process.
func Pidfd(pid int) (int, error) { return unix.PidfdOpen(pid, 0) }

// SignalThread sends a signal to the calling thread.
func SignalThread(s unix.Signal) { _ = unix.Tgkill(unix.Getpid(), unix.Gettid(), s) }

// DieWithParent returns the attributes of a child that is killed when this process ends.
func DieWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
