package verbs

import "time"

const (
	// queuePairsDefault is the number of stripes per pair of ports: one can be filled while the
	// other completes.
	queuePairsDefault = 2
	queuePairsMax     = 16

	// stripesMax bounds the stripes of a session across all ports.
	stripesMax = 256

	// patienceDefault is how long a proof may take before other stripes are tried, and how long a write waits for a
	// stripe between its nearest cards. A packet crosses a fabric in microseconds, and a stripe is connected in
	// milliseconds, but a card takes seconds to give up.
	patienceDefault = 100 * time.Millisecond

	// After writes have waited in vain for their nearest cards, none waits for this long. On isolated rails, every link
	// that wakes would otherwise lose that time again.
	impatientFor = 10 * time.Minute

	// A chunk that stands still for stallPatience times the patience moves to another stripe, if one works. That is a second,
	// which outlasts one retransmission on a real card. A room ends the session after 5 s without progress, so it could not wait twice
	// for a card to give up.
	stallPatience = 10

	// trackTimeout is how long writes wait if no stripe has keys for their memory, before they take the ring. It outlasts
	// address resolution, and leaves a room time for a stalled chunk before it and another after it.
	trackTimeout = 1500 * time.Millisecond

	// trackRecovery replaces trackTimeout after a pause of the network. The cards with the keys have failed during the pause, and their
	// next try may be 12 s away. A room's bytes may stand still for 30 s, of which the pause takes up to 10.
	trackRecovery = 15 * time.Second

	// After a wait in vain, writes that may take the ring wait only trackPatience times the patience, for the time
	// impatientFor. A probe holds a slot of both rings meanwhile, so the probes of many pairs would starve the rings.
	trackPatience = 2

	// The sizes of subnets, if no interface states them.
	subnetBitsIPv4 = 24
	subnetBitsIPv6 = 64

	// trafficClassDefault is DSCP 26 with ECN, which switches commonly map to their lossless queue. UCX uses it too.
	trafficClassDefault = 106

	// slowPortsMin is the fewest ports of a lower rate that count as rails. A management card has one or two ports, and a
	// card with four planes shows four ports, each with a quarter of its rate.
	slowPortsMin = 4

	// slowPortsForgiven is the fewest ports of a lower rate that count as one more, so that one dead rail of eight does not
	// remove the others.
	slowPortsForgiven = 7

	// ownPortGbps is the lowest rate of a port that is enough for one GPU. A GPU could fill several slower ones.
	ownPortGbps = 400

	// chunkBytesDefault makes the cost of the record negligible, yet lets tags take turns,
	// spreads a write across stripes, and keeps Quiesce quick.
	chunkBytesDefault = 4 << 20
	chunkBytesMin     = 4 << 10
	chunkBytesMax     = 1 << 30

	// stripeWindow bounds a stripe's bytes in flight. A 400 Gb/s link with a 100 us round trip
	// holds 5 MB. Posting much more only delays other tags, Quiesce and teardown.
	stripeWindow = 32 << 20

	// sendsWanted is the send queue depth: two chains in flight and room for a third. It is
	// halved while the device refuses it. Below sendsMin, chains are too short to be efficient.
	sendsWanted  = 2048
	sendsMin     = 64
	chainDivisor = 3

	// piecesWanted is the number of scatter/gather entries per request. Some devices allow
	// fewer, and each entry enlarges every request in the queue.
	piecesWanted = 8

	// piecesIonic applies to the ionic driver, although its cards report 8. Requests with more entries have
	// another format, which AMD's own library Mori avoids by default.
	piecesIonic = 2

	// receivesWanted is how many arrivals may be pending at the receiver. Each chunk uses one
	// receive. This many are enough for 1 GiB in chunks of the default size, or for 256 small
	// transfers of one chunk each. Receives are reposted when 1/topUpPart of them are used.
	receivesWanted = 256
	topUpPart      = 4

	// recordBytes is the size of a record: the chunk's size and its sequence number on the
	// stripe.
	recordBytes = 16

	// regionBytesDefault is a multiple of every huge page size, and below the 3.5 GiB at which
	// some drivers fail to register 4 KiB pages.
	regionBytesDefault = 2 << 30
	regionBytesMin     = 4 << 10

	// An immediate holds a grant's slot and the slot's epoch. That allows a million grants at
	// once. A late arrival could be misattributed only after 4,096 reuses of its slot.
	slotBits  = 20
	epochBits = 32 - slotBits

	// By default the device sends a packet and retries six times, 67 ms apart. That takes half a second
	// nominally and up to 4 s on real NICs, which outlasts the reset of a switch port. The default is
	// not 7, because some devices treat 7 retries as infinite.
	// The retransmission timeout is retryUnit shifted left by Config.Timeout.
	retryUnit      = 4096 * time.Nanosecond
	timeoutDefault = 14
	timeoutMax     = 20
	retriesDefault = 6
	retriesMost    = 6

	// rnrRetries gives a receiver a few milliseconds to become ready. Once it is ready, credits
	// guarantee that it has a receive posted for each record.
	rnrRetries = 6

	// stallTimeoutDefault is the software deadline for a stripe's oldest chunk. The InfiniBand
	// specification lets a device take retrySlack times the nominal retry time, so the deadline
	// is raised to that if necessary.
	stallTimeoutDefault = 6 * time.Second
	retrySlack          = 4

	// goneTimeoutDefault leaves the peer ample time to destroy a queue pair and send one
	// message.
	goneTimeoutDefault = 3 * time.Second

	// drainTimeout bounds the flush of a failed queue pair, and a loopback read. Both take
	// microseconds unless the device is dead.
	drainTimeout = 2 * time.Second

	// A receiver flushes the NIC's pending writes to device memory by reading a byte of each device.
	// flushRegions is how many requests it posts at once: a write and a read for each of a host's eight GPUs.
	// flushBytes is the size of the read buffer, one page.
	flushRegions = 16
	flushBytes   = 4 << 10

	// settleTime is how long a receiver waits for the NIC's pending writes to reach memory if the RDMA read
	// that flushes them fails. PCIe transactions time out after 50 ms.
	settleTime = 100 * time.Millisecond

	// destroyTimeoutDefault is how long a fence waits for the device before it reports grants
	// as open.
	destroyTimeoutDefault = 5 * time.Second

	// redialFirst and redialMost bound the backoff for dialing a peer that has not called Connect yet.
	redialFirst = 5 * time.Millisecond
	redialMost  = 500 * time.Millisecond

	// restoreFirst and restoreMost bound the backoff for restoring a lost stripe. A flapping link must
	// not cost a handshake per second.
	restoreFirst = 1 * time.Second
	restoreMost  = 30 * time.Second

	// userTimeoutDefault is how long data on the channel may stay unacknowledged.
	userTimeoutDefault = 10 * time.Second

	// The channel is probed after keepAlive without traffic, and then every keepAliveInterval. Once
	// the user timeout has passed, one unanswered probe closes the connection, so several probes must
	// fit within it.
	keepAlive         = 5 * time.Second
	keepAliveInterval = 1 * time.Second

	// frameMost bounds a channel message, and allows a grant with a million runs.
	frameMost = 16 << 20

	// queuedMost bounds the messages queued for a peer that does not read. The grants for a
	// whole pool fit.
	queuedMost = 64 << 20

	// portRecheck is the wait before sysfs is read again, if it lags behind a port event.
	portRecheck = 1 * time.Second

	// wakeEvery bounds a stripe's sleep, so that a lost interrupt causes only a delay.
	wakeEvery = 1 * time.Second

	// watchEvery is how often the provider checks its sessions and their stripes for expired timeouts.
	watchEvery = 250 * time.Millisecond

	// spinDefault is how long a stripe polls before it sleeps, about the cost of an interrupt.
	// After a chunk of spinBytes it sleeps at once, because a card of 400 Gb/s needs longer for another such chunk.
	spinDefault = 20 * time.Microsecond
	spinBytes   = 1 << 20

	// cardsMax lets a set of cards fit in a uint64, with one bit to spare.
	cardsMax = 63

	// reasonMost bounds the error texts that are logged from a peer, so that they cannot flood
	// the log. Error texts sent to the peer are cut to this length too.
	reasonMost = 500

	// frameSpare is the part of frameMost that a region's description may not use. It leaves room
	// for the region's ID and the enclosing frame.
	frameSpare = 64

	// byeTimeout bounds the write of the final message, which blocks only if the peer is stuck.
	byeTimeout = 200 * time.Millisecond

	// slotsSpare delays the reuse of slots: a freed slot is reused only if more than this many
	// are free, or no new slot is left.
	slotsSpare = 1024

	// drainPause is the polling interval while a queue pair drains.
	drainPause = 200 * time.Microsecond

	// Limits on the regions and grants that a peer may announce.
	regionsMost = 1 << 16
	grantsMost  = 1 << slotBits

	// destroyPause and destroyPauseMost bound the backoff for destroying a queue pair after the device
	// has refused.
	destroyPause     = 10 * time.Millisecond
	destroyPauseMost = time.Second
)
