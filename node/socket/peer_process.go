package socket

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"kvferry/internal/kernel"
)

// peerProcess identifies the process of another node. Where possible it holds no descriptor, because a host
// may have many idle nodes.
type peerProcess struct {
	pid     int
	started string   // distinguishes the process from a later one with the same pid
	pidfd   *os.File // set instead if the pid is not visible here, as in another pid namespace
}

// rememberProcess identifies the process of a pidfd, which the caller keeps.
func rememberProcess(pidfd *os.File) (peerProcess, error) {
	p := peerProcess{pid: pidOf(pidfd)}
	p.started = startTime(p.pid)
	if again, err := p.open(); err == nil {
		defer again.Close()
		// If /proc belongs to another pid namespace, p.open may open the wrong process. pidOf detects that.
		if p.started != "" && pidOf(again) == p.pid && !hasExited(pidfd) {
			return p, nil
		}
	}
	own, err := duplicate(pidfd)
	return peerProcess{pidfd: own}, err
}

// open returns a new pidfd. It returns os.ErrProcessDone only if the process has certainly ended.
func (p peerProcess) open() (*os.File, error) {
	if p.pidfd != nil {
		return duplicate(p.pidfd)
	}
	fd, err := kernel.Pidfd(p.pid)
	if started := startTime(p.pid); errors.Is(err, unix.ESRCH) || started != "" && started != p.started {
		if err == nil {
			_ = unix.Close(fd)
		}
		return nil, os.ErrProcessDone
	}
	if err != nil {
		return nil, fmt.Errorf("pidfd_open of %d: %w", p.pid, err)
	}
	return os.NewFile(uintptr(fd), "pidfd"), nil
}

// ended reports whether the process has certainly ended.
func (p peerProcess) ended() bool {
	pidfd, err := p.open()
	if err != nil {
		return errors.Is(err, os.ErrProcessDone)
	}
	defer pidfd.Close()
	return hasExited(pidfd)
}

func (p peerProcess) close() {
	if p.pidfd != nil {
		_ = p.pidfd.Close()
	}
}

func hasExited(pidfd *os.File) bool {
	var ready int
	err := control(pidfd, func(fd int) (err error) {
		ready, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return err
	})
	return err == nil && ready == 1
}

// pidOf returns the pid that /proc shows for a pidfd. It is below 1 if there is none.
func pidOf(pidfd *os.File) (pid int) {
	_ = control(pidfd, func(fd int) error {
		info, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", fd))
		if _, rest, found := strings.Cut(string(info), "\nPid:"); found {
			_, err = fmt.Sscan(rest, &pid)
		}
		return err
	})
	return pid
}

// startTime returns when a process started, or "" if that is unknown.
func startTime(pid int) string {
	const index = 19 // of starttime, among the fields after the command name
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	stat := string(data)
	if fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]); err == nil && len(fields) > index {
		return fields[index]
	}
	return ""
}
