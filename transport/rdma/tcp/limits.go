package tcp

import "time"

// Every limit of the provider, with its reason.
const (
	// connectionsDefault is what fills both directions of loopback and of fast
	// networks: with the runtime's poller one connection reaches two thirds of four.
	connectionsDefault = 4
	connectionsMax     = 64

	// frameBytesDefault is the payload of a frame: large enough that header, ack and
	// wake-ups cost nothing (1 MiB loses 15 %), small enough that tags take turns and
	// a Quiesce pads little. A peer may send frames of frameBytesMax, whatever this
	// side's own are.
	frameBytesDefault = 4 << 20
	frameBytesMin     = 4 << 10
	frameBytesMax     = 64 << 20

	// windowBytesDefault is two frames: one on its way while the other is
	// acknowledged. More was not faster.
	windowFullFrames = 2

	// windowFrames bounds the frames of one connection that wait for their ack when
	// they are small.
	windowFrames = 64

	// A header lists pieces (patterns) and runs. Rows are what they expand to: the
	// iovecs of both sides, of 16 bytes each. Rows of 512 bytes fill a frame.
	piecesMax = 512
	runsMax   = 4096
	rowsMax   = 8192
	bodyMax   = bodyBytes + piecesMax*pieceBytes + runsMax*runBytes

	// sliverBytes: a frame with less room left is closed rather than filled with a
	// part of a unit, which costs a pattern of its own on both sides.
	sliverBytes = 64 << 10

	// iovecsMax is what one readv or writev takes (UIO_MAXIOV).
	iovecsMax = 1024

	// sampleEvery is of how many frames of a connection one has a sum, the first
	// included, where the policy is to sample: a link that flips bits shows within a
	// hundred MiB, for less than a hundredth of the rate.
	sampleEvery = 16

	// discardBytes is the buffer for payload that is refused, and of the zeros that
	// pad an abandoned frame: the size of a socket read that still pays.
	discardBytes = 64 << 10

	// acksMax bounds the acks that wait for a peer which sends frames and does not
	// read: four windows of small frames.
	acksMax = 4 * windowFrames

	// userTimeoutDefault is how long what was sent may stay unacknowledged by the
	// peer's kernel, a receive window of 0 included, before the session is lost.
	userTimeoutDefault = 20 * time.Second

	// keepAliveDefault finds a peer's host that is gone while nothing is sent: after
	// three probes without an answer.
	keepAliveDefault = 5 * time.Second

	// keepAliveMost is the most that the kernel takes, keepAliveLeast its unit.
	keepAliveMost  = 32767 * time.Second
	keepAliveLeast = 1 * time.Second

	// retryMost is the longest time between two attempts of a connection whose
	// packets get lost, and the least that the kernel allows. Its own is two minutes,
	// and it doubles the time with each attempt: after a network was cut, as long
	// again would pass.
	retryMost = time.Second
)
