package efa

import (
	"os"
	"time"

	"kvferry/internal/kernel"
)

// pauseAfter returns the time until the next poll, for a read that has had no completion for so long.
func pauseAfter(waited time.Duration) time.Duration {
	if waited < backOffAfter {
		return pauseShort
	}
	return min(waited/8, pauseLong) // adds at most an eighth to a slow read
}

// timer waits on a timerfd, which has no slack and occupies no thread. In an idle process, time.Sleep takes at least a
// millisecond. nanosleep adds the thread's slack of 50 µs, and keeps other goroutines from its processor.
type timer struct {
	fd   int
	file *os.File // nil before the first wait
}

// waitToPoll is the only wait between polls.
func (t *timer) waitToPoll(d time.Duration) {
	if err := t.wait(d); err != nil {
		time.Sleep(d) // a lack of descriptors must not fail a read
	}
}

func (t *timer) wait(d time.Duration) (err error) {
	if t.file == nil {
		t.fd, err = kernel.Timer()
		if err != nil {
			return err
		}
		t.file = os.NewFile(uintptr(t.fd), "efa timer")
	}
	if err := kernel.SetTimer(t.fd, d); err != nil {
		return err
	}
	var expirations [8]byte
	_, err = t.file.Read(expirations[:])
	return err
}

func (t *timer) close() {
	if t.file != nil {
		t.file.Close()
	}
}
