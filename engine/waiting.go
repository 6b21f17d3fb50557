package engine

import (
	"slices"
	"time"
)

// Waiting is a first-in, first-out queue whose entries have deadlines.
type Waiting[T comparable] struct {
	entries []waiting[T]
}

type waiting[T comparable] struct {
	value T
	until time.Time
}

// Len returns the number of entries.
func (w *Waiting[T]) Len() int { return len(w.entries) }

// Add appends an entry with its deadline.
func (w *Waiting[T]) Add(v T, until time.Time) {
	w.entries = append(w.entries, waiting[T]{v, until})
}

// First returns the first entry that matches.
func (w *Waiting[T]) First(may func(T) bool) (T, bool) {
	for _, e := range w.entries {
		if may(e.value) {
			return e.value, true
		}
	}
	var none T
	return none, false
}

// Left returns the time until an entry's deadline, or 0 if the entry is not queued.
func (w *Waiting[T]) Left(v T, now time.Time) time.Duration {
	for _, e := range w.entries {
		if e.value == v {
			return e.until.Sub(now)
		}
	}
	return 0
}

// Has reports whether any entry matches.
func (w *Waiting[T]) Has(is func(T) bool) bool {
	return slices.ContainsFunc(w.entries, func(e waiting[T]) bool { return is(e.value) })
}

// Each calls f for the entries in order, until f returns false.
func (w *Waiting[T]) Each(f func(T) bool) {
	for _, e := range w.entries {
		if !f(e.value) {
			return
		}
	}
}

// Remove removes and returns the entries that match.
func (w *Waiting[T]) Remove(gone func(T) bool) []T {
	return w.remove(func(e *waiting[T]) bool { return gone(e.value) })
}

// Expired removes and returns the entries whose deadline has passed.
func (w *Waiting[T]) Expired(now time.Time) []T {
	return w.remove(func(e *waiting[T]) bool { return !now.Before(e.until) })
}

func (w *Waiting[T]) remove(gone func(*waiting[T]) bool) (out []T) {
	kept := w.entries[:0]
	for i := range w.entries {
		if e := &w.entries[i]; gone(e) {
			out = append(out, e.value)
		} else {
			kept = append(kept, *e)
		}
	}
	clear(w.entries[len(kept):])
	w.entries = kept
	return out
}

// Due returns the earliest deadline, or the zero time if the queue is empty.
func (w *Waiting[T]) Due() (due time.Time) {
	for _, e := range w.entries {
		due = earliest(due, e.until)
	}
	return due
}
