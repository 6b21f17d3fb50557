// Package memcopy copies rows of memory that is not in the CPU caches, such as KV cache pools.
// It prefetches the next row during each copy, and can bypass the caches for long rows.
package memcopy

import "unsafe"

const (
	// streamRowMin is the shortest row that gains from non-temporal stores. Shorter rows
	// consist mostly of partial cache lines, each of which must be read first.
	streamRowMin = 1 << 10

	// prefetchBytes is how much of the next row is prefetched: enough to start the hardware
	// prefetcher.
	prefetchBytes = 1 << 10

	// aheadBytes is how much is prefetched of a row whose length is unknown.
	aheadBytes = 64
)

// Row is one contiguous copy. Source and target must stay mapped, and must hold no Go pointers.
type Row struct {
	Target, Source unsafe.Pointer
	Bytes          uint64
}

// Rows copies rows in order. ahead, if not nil, is the source that the caller will copy next;
// Rows prefetches it. If stream is set, rows of 1 KiB or more bypass the caches where possible,
// which suits data that is not read soon. An atomic operation after the call publishes all
// copied bytes.
func Rows(rows []Row, ahead unsafe.Pointer, stream bool) {
	stream = stream && Streams
	for i := range rows {
		r := &rows[i]
		if i+1 < len(rows) {
			next := &rows[i+1]
			prefetch(next.Source, min(next.Bytes, prefetchBytes))
		} else if ahead != nil {
			prefetch(ahead, aheadBytes)
		}
		if stream && r.Bytes >= streamRowMin {
			streamRow(r)
			continue
		}
		Plain(r)
	}
	if stream {
		storeFence()
	}
}

// Plain copies a row with the built-in copy.
func Plain(r *Row) {
	copy(unsafe.Slice((*byte)(r.Target), r.Bytes), unsafe.Slice((*byte)(r.Source), r.Bytes))
}
