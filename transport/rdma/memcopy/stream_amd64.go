package memcopy

import (
	"unsafe"

	"golang.org/x/sys/cpu"
)

// Streams reports whether Rows can bypass the caches on this machine.
var Streams = cpu.X86.HasAVX2

// streamCopy needs a target aligned to streamLine, one cache line, and a length that is a
// multiple of streamStep. Four lines per step keep the write-combining buffers busy.
const (
	streamLine = 64
	streamStep = 256
)

// streamRow copies a row of at least streamRowMin bytes with non-temporal stores. It uses
// ordinary stores for the unaligned head and tail.
func streamRow(r *Row) {
	head := uint64(-uintptr(r.Target) & (streamLine - 1))
	body := (r.Bytes - head) &^ (streamStep - 1)
	if head > 0 {
		Plain(&Row{r.Target, r.Source, head})
	}
	streamCopy(unsafe.Add(r.Target, head), unsafe.Add(r.Source, head), body)
	if rest := r.Bytes - head - body; rest > 0 {
		at := head + body
		Plain(&Row{unsafe.Add(r.Target, at), unsafe.Add(r.Source, at), rest})
	}
}

// streamCopy copies n > 0 bytes. The caller must call storeFence afterwards.
//
//go:noescape
func streamCopy(target, source unsafe.Pointer, n uint64)

// storeFence makes the stores of streamCopy visible before any later store.
//
//go:noescape
func storeFence()

// prefetch loads n > 0 bytes into the cache.
//
//go:noescape
func prefetch(p unsafe.Pointer, n uint64)
