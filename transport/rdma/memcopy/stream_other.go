//go:build !amd64

package memcopy

import "unsafe"

// Streams reports whether Rows can bypass the caches on this machine.
const Streams = false

func streamRow(r *Row) { Plain(r) }

func storeFence() {}

func prefetch(unsafe.Pointer, uint64) {}
