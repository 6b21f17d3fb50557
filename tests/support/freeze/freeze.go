// Package freeze suspends processes for tests.
//
// SIGSTOP alone is not enough. The kernel hands it to one thread, and the others run until that thread
// has been scheduled, so a process can still answer a request that was sent after the signal.
package freeze

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"
)

// limit is how long a process may take to stop. It is long even for a busy machine.
const limit = 30 * time.Second

// Process suspends a process until SIGCONT, and returns when none of its threads runs.
func Process(t testing.TB, pid int) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatalf("cannot freeze process %d: %v", pid, err)
	}
	Await(t, pid)
}

// Await returns when all threads of a process have stopped.
func Await(t testing.TB, pid int) {
	t.Helper()
	for end := time.Now().Add(limit); ; time.Sleep(time.Millisecond) {
		states := threadStates(pid)
		if len(states) > 0 && !slices.ContainsFunc(states, func(state byte) bool { return state != 'T' }) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("the threads of process %d have the states %q, want T for all", pid, states)
		}
	}
}

// threadStates returns the letter of proc(5) for each thread, or ? for one that has just ended.
func threadStates(pid int) (states []byte) {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	for _, file := range files {
		state := byte('?')
		if stat, err := os.ReadFile(file); err == nil {
			state = stat[bytes.LastIndexByte(stat, ')')+2] // it follows the name, which may have brackets too
		}
		states = append(states, state)
	}
	return states
}
