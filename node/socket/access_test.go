//go:build linux && !kvferry_portable

package socket_test

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"kvferry/engine"
	"kvferry/node/socket"
)

// asOtherUser runs f on a thread with other credentials. The thread ends with f.
func asOtherUser(t *testing.T, primary, supplementary int, f func()) {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		keep := ^uintptr(0)
		err := unix.Setgroups([]int{supplementary}) // like the raw calls, it affects only this thread
		for _, call := range [][2]uintptr{{unix.SYS_SETRESGID, uintptr(primary)}, {unix.SYS_SETRESUID, 60001}} {
			if _, _, errno := unix.RawSyscall(call[0], keep, call[1], keep); errno != 0 {
				err = errno
			}
		}
		if err == nil {
			f()
			_, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, keep, 0, keep) // restore root: if this is the main thread, Go keeps it alive
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Skipf("changing the user needs root: %v", err)
	}
}

func TestTheSocketIsOpenToItsUserAndItsGroup(t *testing.T) {
	const named, other = 60002, 60003
	asOtherUser(t, other, other, func() {})
	for name, tc := range map[string]struct {
		group, primary, supplementary int
		admitted                      bool
	}{
		"no group is named":        {socket.NoGroup, named, os.Getegid(), false},
		"another group":            {named, other, os.Getegid(), false},
		"as primary group":         {named, named, other, true},
		"as a supplementary group": {named, other, named, true},
	} {
		t.Run(name, func(t *testing.T) {
			dir, h := t.TempDir(), newHost()
			path := filepath.Join(dir, "s")
			s, err := socket.Listen(path, tc.group, h, zap.NewNop())
			if err = errors.Join(err, os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
				t.Fatal(err)
			}
			defer closeServer(t, s)
			attach := func() (err error) {
				a := prefillEngine(t)
				a.Tell = func(engine.Notice) {}
				asOtherUser(t, tc.primary, tc.supplementary, func() {
					c, failed := dialWithHandler(t, path, a)
					if err = failed; err == nil {
						c.Close()
					}
				})
				if err == nil {
					e := take(t, h.engines, "the engine")
					take(t, e.detached, "its detach")
					e.quiet()
				}
				return err
			}
			if err := attach(); tc.admitted && err != nil || !tc.admitted && !errors.Is(err, unix.EACCES) {
				t.Errorf("with the socket's own mode: %v", err)
			}
			if err := os.Chmod(path, 0o666); err != nil {
				t.Fatal(err)
			}
			if err := attach(); (err == nil) != tc.admitted || errors.Is(err, unix.EACCES) {
				t.Errorf("with a mode that admits all users: %v", err)
			}
		})
	}
}
