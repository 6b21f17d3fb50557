package efa

import "time"

const (
	// cardsMost is twice the cards of a p5 host, which has the most.
	cardsMost = 64

	// cardsByDefault is how many cards a node uses unless some are named. A card has about 1,024 address handles, and needs one for
	// each card of each peer host. More cards would add little, because those of one PCIe switch share its link to host memory.
	cardsByDefault = 8

	// queuesPerCard bounds a card's pool. The engine's own libraries need queue pairs of the same card.
	queuesPerCard = 64

	// queuesPerPeer is one peer's share of a pool: enough to keep the card busy while some reads wait for their next poll.
	queuesPerPeer = 4

	// queuesKept is how many idle queue pairs a card keeps when a peer goes or connects anew. It serves four busy peers.
	queuesKept = 4 * queuesPerPeer

	// growAgainAfter is how long a read waits at a full pool before it asks for a new queue pair again. Healthy reads return
	// theirs sooner, but cancelled ones destroy them.
	growAgainAfter = 10 * time.Millisecond

	// queueDepth bounds the open requests of a queue pair. With spans of 8 KiB, they outlast pauseShort at 100 Gbit/s.
	queueDepth = 128

	// shareBytesLeast is the smallest part of a read that gets a card of its own. A card carries it in 5 µs.
	shareBytesLeast = 64 << 10

	// shareAlignment keeps two cards from writing to the same cache line of an aligned span.
	shareAlignment = 256

	// proofsMost bounds the proofs that run at once. Their memory is 32 KiB, and counts as locked once for each card.
	proofsMost = 63

	// pauseShort is the time between polls at first. A card of 400 Gbit/s carries a frame of 4 MiB in 84 µs.
	pauseShort = 50 * time.Microsecond

	// backOffAfter is how long a read waits for a completion before its pauses grow. A healthy read is over by then.
	backOffAfter = time.Millisecond

	// pauseLong bounds the time between polls, and so the delay until a read notices that it is cancelled.
	pauseLong = 2 * time.Millisecond
)
