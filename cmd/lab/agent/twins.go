package agent

import (
	"bytes"
	"runtime"
	"syscall"
	"time"

	"kvferry/internal/kernel"
)

// twinTime is how long a copy into or from an outbox takes, so that faults at any time often find twins in use.
const twinTime = 5 * time.Millisecond

// copying runs before each such copy, and carries out a Freeze.
func (s *server) copying(twin []byte) {
	if !s.freezing.Swap(false) {
		time.Sleep(twinTime)
		return
	}
	before, e := bytes.Clone(twin), Event{Op: Freeze}
	runtime.LockOSThread() // if another thread got the signal, this one could finish its copy first
	kernel.SignalThread(syscall.SIGSTOP)
	runtime.UnlockOSThread()
	if !bytes.Equal(twin, before) {
		e.Wrong.Add(uint64(len(twin)), func() string { return "a twin that an open order names" })
	}
	s.emit(e)
}
