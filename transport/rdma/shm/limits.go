package shm

import (
	"time"

	"kvferry/transport/rdma/internal/provider"
)

const (
	// chunkBytes and chunkRows bound one chunk, and so how long the peer's Revoke or Fence
	// waits: 10 us for large rows, about 50 us for small ones, and a few hundred if every page
	// faults. The slot protocol costs 0.1 us per chunk.
	chunkBytes = 256 << 10
	chunkRows  = 256

	// turnBytes is how much of a write is copied before the next tag's turn. A turn lasts a
	// fraction of a millisecond and takes the provider's mutex once.
	turnBytes = 4 << 20

	// copiersMax bounds the copiers of a session: one for each rank of a host with eight GPUs. Further
	// ranks share them. One thread copies 10 to 18 GB/s, so eight also come near such a host's memory bandwidth.
	copiersMax = 8

	// streamBytesMin is the smallest write that uses non-temporal stores. A smaller one fits in
	// the L2 cache, where its reader may still find it.
	streamBytesMin = 1 << 20

	// faultAroundBytes is the aligned block that Linux maps on a read fault by default.
	faultAroundBytes = 64 << 10

	// faultsAlone is how many page faults the copier takes under one grant before a second goroutine
	// helps. 64 faults cost about 0.25 ms in total, several times the cost of waking another thread.
	faultsAlone = 64

	// entries is the size of the hash table of grants. Keeping it half empty keeps searches
	// short.
	entries   = 1 << 16
	grantsMax = entries / 2 // per peer: 1,024 rooms with 32 receivers

	// arenaBytes is the address space for grant descriptions; only used pages take memory. A
	// grant of one page in 80 layers takes 10 KiB, and one of 128 Ki scattered pages 1.5 MiB.
	arenaBytes = 1 << 30

	// describedMax bounds the total bytes of one peer's grant descriptions, so that they always
	// fit in the arena of a new grant table.
	describedMax = arenaBytes / 2

	// descriptionMax bounds one description, and allows over a million runs.
	descriptionMax = 16 << 20

	// regionsMax bounds the regions that a peer may send in one session. Each needs a mapping,
	// and Linux allows 65,530 per process by default.
	regionsMax = 4096

	// messageRegions is the number of regions per message. The kernel allows 253 descriptors
	// per message, and a socket buffers about 200 messages.
	messageRegions = 64

	// messageBytes is large enough for any message.
	messageBytes = 2048

	// handshakesMax bounds the connections without a session. Each uses two descriptors.
	handshakesMax = 256

	// copyTimeoutDefault is far above the tens of milliseconds for which a busy machine may
	// preempt the copier. Too short a timeout costs a needless fence, while a long one matters
	// only if the peer is stopped.
	copyTimeoutDefault = time.Second

	// The receiver polls shared memory while it waits for the sender's current copy. The polling
	// interval doubles from copyPauseMin to copyPauseMax.
	copyPauseMin = 20 * time.Microsecond
	copyPauseMax = time.Millisecond

	// stoppedPause is the polling interval after CopyTimeout. It can be long, because it only
	// delays the release of one grant's pages.
	stoppedPause = 20 * time.Millisecond

	// bellPause bounds how long a receiver sleeps on the bell, the futex in shared memory that wakes it. The
	// receiver thus notices the end of a session even if the peer corrupts the bell.
	bellPause = time.Second

	// refusedMax bounds the Stale events that the receiver emits each time it reads a counter of
	// refused writes. The peer can set that counter to any value.
	refusedMax = 1024

	// collapseRest is the ratio of pause to work while a region is converted to huge pages. The
	// conversion has to copy the whole pool, and no room waits for it. It therefore gets only a
	// tenth of a core.
	collapseRest = 9

	// collapseTurn is how long the conversion works before it pauses. A part that needs no
	// conversion takes only microseconds, so a pause after each part would cost more than the work.
	collapseTurn = time.Millisecond

	// refsTries and refsPause govern retries after ETOOMANYREFS, which means that this user has
	// too many descriptors in transit. The condition is brief. The provider blocks during the
	// retries.
	refsTries = 50
	refsPause = 1 * time.Millisecond

	// knownMin is how many grants the copier caches before it first evicts revoked ones.
	knownMin = 64
)

// Compile-time checks that a chunk fits in a turn, the slots on the board, and every message in its buffer.
const (
	_ uint = turnBytes - chunkBytes
	_ uint = boardGroups - boardSlots - copiersMax*64
	_ uint = messageBytes - helloBytes - 2*provider.NameMax
	_ uint = messageBytes - headBytes - messageRegions*regionBytes
)
