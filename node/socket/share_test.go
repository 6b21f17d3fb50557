package socket_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"kvferry/engine"
	"kvferry/internal/kernel"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
)

// process starts a process that lives until the test ends, or until it is killed.
func process(t *testing.T) (pidfd *os.File, kill func()) {
	t.Helper()
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill = func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed
	}
	t.Cleanup(kill)
	fd, err := kernel.Pidfd(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	t.Cleanup(func() { f.Close() })
	return f, kill
}

// ended reports whether the process of a pidfd has ended.
func ended(t *testing.T, pidfd *os.File) bool {
	t.Helper()
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd.Fd()), Events: unix.POLLIN}}, 0)
	if err != nil {
		t.Fatal(err)
	}
	return n == 1
}

type sharing struct {
	node    string
	process *os.File
}

func attachShared(t *testing.T, path string, a client.Attach) (*client.Client, <-chan sharing) {
	t.Helper()
	all := make(chan sharing, 16)
	a.Shared = func(node string, process *os.File) { all <- sharing{node, process} }
	c, err := dialWithHandler(t, path, a)
	if err != nil {
		t.Fatal(err)
	}
	return c, all
}

func share(t *testing.T, s *socket.Server, node string, process *os.File) {
	t.Helper()
	if err := s.Share(node, process); err != nil {
		t.Fatal(err)
	}
}

// Both current and future decode engines learn of each process that may copy into their memory.
func TestDecodeEnginesLearnWhichProcessesMayCopy(t *testing.T) {
	alive, _ := process(t)
	dying, kill := process(t)
	h := newHost()
	p, d, b := prefillEngine(t), decodeEngine(t), decodeEngine(t)
	b.Instance = "d1"
	before := descriptors(t)
	path, s := listen(t, h)
	prefill, toPrefill := attachShared(t, path, p)
	first, toFirst := attachShared(t, path, d)
	share(t, s, "n2#1", alive)
	share(t, s, "n3#1", dying)
	for _, want := range []string{"n2#1", "n3#1"} {
		got := take(t, toFirst, "process")
		if got.node != want || ended(t, got.process) {
			t.Errorf("got %s, ended %t, want %s", got.node, ended(t, got.process), want)
		}
		if want == "n3#1" {
			kill()
			if !ended(t, got.process) {
				t.Error("the pidfd does not refer to the killed process")
			}
		}
		got.process.Close()
	}
	second, toSecond := attachShared(t, path, b)
	if got := take(t, toSecond, "process"); got.node != "n2#1" {
		t.Errorf("an engine that attaches later is notified of %s, want n2#1", got.node)
	} else {
		got.process.Close()
	}
	// Share again, as if n2 had reconnected. Share skips the first engine, which an earlier Share notified.
	// It notifies the second engine, which has learned of n2 only from the server's greeting when it attached.
	share(t, s, "n2#1", alive)
	take(t, toSecond, "process").process.Close()
	if len(toPrefill)+len(toFirst)+len(toSecond) > 0 {
		t.Error("an engine got an unexpected Shared notification")
	}
	for _, c := range []*client.Client{prefill, first, second} {
		c.Close()
	}
	for range 3 {
		e := take(t, h.engines, "engine")
		take(t, e.detached, "end of the engine")
		e.quiet()
	}
	closeServer(t, s)
	if got := descriptors(t); got > before-1 { // kill closed the pidfd that os/exec held for the process
		t.Errorf("%d descriptors are open, want %d", got, before-1)
	}
}

// Share disconnects a stopped engine instead of waiting for it.
func TestShareDisconnectsAnEngineThatDoesNotRead(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := decodeEngine(t)
	block := make(chan struct{})
	a.Tell = func(engine.Notice) { <-block }
	c, err := dialWithHandler(t, path, a)
	if err != nil {
		t.Fatal(err)
	}
	e := take(t, h.engines, "engine")
	for range 100 {
		e.notify(engine.Complete{Handle: 1, Value: strings.Repeat("v", 64<<10)})
	}
	alive, _ := process(t)
	if err := s.Share("n2#1", alive); err == nil || !strings.Contains(err.Error(), "decode engine d0") {
		t.Errorf("share: %v, want an error that names the engine", err)
	}
	if reason := take(t, e.detached, "end of the engine"); !strings.Contains(reason, "does not read") {
		t.Errorf("detached because %q", reason)
	}
	close(block)
	take(t, c.Done(), "end of the connection")
	e.quiet()
	share(t, s, "n2#1", alive) // no engine is left to notify
	closeServer(t, s)
}

// Share waits for all engines at once. A time-out for one of them must not affect an engine that does read.
func TestShareReportsOnlyTheEnginesThatDoNotRead(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	defer closeServer(t, s)
	for i, reads := range []bool{false, true, false, true, true, false} {
		a, block := decodeEngine(t), make(chan struct{})
		a.Instance, a.Tell = fmt.Sprint("reads-", reads, "-", i), func(engine.Notice) { <-block }
		a.Shared = func(_ string, process *os.File) { process.Close() }
		c, err := dialWithHandler(t, path, a)
		if err != nil {
			t.Fatal(err)
		}
		e := take(t, h.engines, "engine")
		defer func() {
			close(block)
			c.Close()
			take(t, e.detached, "end of the engine")
			e.quiet()
		}()
		for n := 0; n < 100 && !reads; n++ {
			e.notify(engine.Complete{Handle: 1, Value: strings.Repeat("v", 64<<10)})
		}
	}
	alive, _ := process(t)
	result := make(chan error, 1)
	go func() { result <- s.Share("n2#1", alive) }()
	if got := fmt.Sprint(take(t, result, "result of Share")); strings.Count(got, "reads-false") != 3 || strings.Contains(got, "reads-true") {
		t.Errorf("got %s, want an error that names exactly the engines that do not read", got)
	}
}
