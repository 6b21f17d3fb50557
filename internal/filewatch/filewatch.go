// Package filewatch reloads small files when their contents change. It polls the contents, which
// works on every file system and however a file is replaced: in place, by a rename, or by the swap of a
// symbolic link above it, as in a Kubernetes volume.
package filewatch

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"

	"kvferry/internal/smallfile"
)

// pollEvery is the interval between two reads. A change counts when two reads in a row agree, because a
// half-written list of keys or certificates can be valid.
const pollEvery = 500 * time.Millisecond

// Watch describes files that change together.
type Watch struct {
	What  string // names the contents in the log
	Paths []string
	Log   *zap.Logger

	// Apply receives the contents in the order of Paths. If it fails, it must have changed nothing. It then
	// receives them again at each poll, because a certificate can become valid later.
	Apply func(contents [][]byte) error

	// Polled, if set, is called at the start and after each poll. Its calls and Apply's never overlap.
	Polled func()

	applied, previous [][]byte
	logged            bool // the error for the contents in `previous` has been logged
}

// Start applies the files, and then follows them in the background until ctx ends.
func (w Watch) Start(ctx context.Context) (err error) {
	if w.applied, err = read(w.Paths...); err != nil {
		return err
	}
	if err := w.Apply(w.applied); err != nil {
		return err
	}
	w.previous = w.applied
	go func() {
		for ticks := time.Tick(pollEvery); ; w.poll() {
			if w.Polled != nil {
				w.Polled()
			}
			select {
			case <-ticks:
			case <-ctx.Done():
				return
			}
		}
	}()
	return nil
}

func (w *Watch) poll() {
	contents, err := read(w.Paths...)
	if !slices.EqualFunc(contents, w.previous, bytes.Equal) {
		w.previous, w.logged = contents, false
		return
	}
	if slices.EqualFunc(contents, w.applied, bytes.Equal) {
		return
	}
	if err == nil {
		err = w.Apply(contents)
	}
	if err == nil {
		w.applied = contents
		w.Log.Info(w.What+" reloaded", zap.Strings("files", w.Paths))
	} else if !w.logged {
		w.logged = true
		w.Log.Error(w.What+" not reloaded; the previous ones stay in use", zap.Error(err))
	}
}

// CheckRegular refuses files that cannot be watched. A pipe could block a poll indefinitely.
func CheckRegular(paths ...string) error {
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
			return fmt.Errorf("%s: got a pipe, device or directory, want a regular file", path)
		}
	}
	return nil
}

// read returns the contents of regular files.
func read(paths ...string) (contents [][]byte, err error) {
	if err := CheckRegular(paths...); err != nil {
		return nil, err
	}
	for _, path := range paths {
		b, err := smallfile.Read(path)
		if err != nil {
			return nil, err
		}
		contents = append(contents, b)
	}
	return contents, nil
}
