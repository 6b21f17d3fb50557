package socket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/internal/kernel"
)

// pathBytesMax is the longest path that fits into the address of a socket.
const pathBytesMax = 107

// listen creates a socket that only this user and group can connect to. It replaces a stale socket file, and
// fails if a running node listens on the path.
func listen(path string, group int) (*net.UnixListener, error) {
	if !kernel.IsLinux {
		return nil, fmt.Errorf("engine socket: %w", kernel.ErrNotLinux)
	}
	if path == "" || len(path) > pathBytesMax {
		return nil, fmt.Errorf("engine socket %q: the path is %d bytes long, want 1 to %d", path, len(path), pathBytesMax)
	}
	unlock, err := lockDirectory(filepath.Dir(path))
	if err != nil {
		return nil, fmt.Errorf("engine socket %s: %w", path, err)
	}
	defer unlock()
	if err := removeStale(path); err != nil {
		return nil, fmt.Errorf("engine socket %s: %w", path, err)
	}
	// Set the mode before binding, so that the file is never accessible to other users.
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var failed error
		err := raw.Control(func(fd uintptr) { failed = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(err, failed)
	}}
	l, err := config.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, fmt.Errorf("engine socket %s: %w", path, err)
	}
	if err := openTo(path, group); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l.(*net.UnixListener), nil
}

// lockDirectory serializes the creation of sockets in a directory. If two nodes found the same stale file,
// one could otherwise remove the other's new socket.
func lockDirectory(dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	for deadline := time.Now().Add(lockWait); ; time.Sleep(lockWait / 100) {
		if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return func() { _ = f.Close() }, nil
		}
		if !errors.Is(err, unix.EWOULDBLOCK) && !errors.Is(err, unix.EINTR) || time.Now().After(deadline) {
			_ = f.Close()
			return nil, fmt.Errorf("lock directory %s: %w", dir, err)
		}
	}
}

// removeStale removes a socket that no process listens on.
func removeStale(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode()&fs.ModeSocket == 0 {
		return errors.New("the file exists and is not a socket")
	}
	conn, err := net.DialTimeout("unix", path, lockWait)
	if errors.Is(err, unix.ECONNREFUSED) {
		return os.Remove(path)
	}
	if err != nil {
		return fmt.Errorf("check for a running node: %w", err)
	}
	defer conn.Close()
	if peer, err := peerOf(conn.(*net.UnixConn)); err == nil {
		return fmt.Errorf("a running node listens on it, process %d: want a separate path for each node", peer.Pid)
	}
	return errors.New("a running node listens on it: want a separate path for each node")
}
