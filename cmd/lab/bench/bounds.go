package bench

import "time"

// Limits and sizes of the measurements.
const (
	// BatchBytes is the default size of a write. It spans several provider frames, so the cost per
	// write is negligible. Larger writes are not faster.
	BatchBytes = 8 << 20

	// BlockMin and BlockMax bound the bytes per row (Spec.Block). The range covers everything from the
	// smallest KV row to the largest page.
	BlockMin = 64
	BlockMax = 64 << 20

	// PoolMax bounds a pool. A few times the size of the last-level cache is already enough.
	PoolMax = 64 << 30

	// unitsMax bounds the units (rows or pages; see layout) per pool, because a layout stores a 4-byte
	// index for each.
	unitsMax = 1 << 28

	// writesMin is the fewest writes that must fit into a pool, so that several can be in flight.
	writesMin = 4

	// windowBytes and windowWrites bound the writes in flight, but writesMin writes are always
	// allowed. windowBytes is what the raw loop keeps in flight over 4 connections, and windowWrites
	// matches the length of the providers' queues.
	windowBytes  = 64 << 20
	windowWrites = 256

	// loopWindow bounds the unacknowledged frames per connection of the raw loop. With two, one frame
	// is sent while the other is acknowledged.
	loopWindow = 2

	// pageBytes is the receiver's page size in a strided layout, for example 64 tokens of 1 KiB. Half
	// of each page is written.
	pageBytes = 64 << 10

	// sampleBytes is roughly how much is verified after each measurement of a provider. Verifying that
	// much takes a few milliseconds. The sample consists of whole rows, and has at least one.
	sampleBytes = 8 << 20

	// chunkRows is how many rows a copier lists at a time. The list fits into the L1 cache.
	chunkRows = 256

	// iovecsMax is the kernel's limit for one readv or writev (UIO_MAXIOV).
	iovecsMax = 1024

	// hugeBytes is the huge page size on amd64, and on arm64 with 4 KiB pages.
	hugeBytes = 2 << 20

	// answerWait bounds the wait for the receiver's answer to a command. Filling a large pool takes seconds.
	answerWait = 60 * time.Second

	// killWait is how long the receiver process may take to exit before it is killed.
	killWait = 5 * time.Second
)
