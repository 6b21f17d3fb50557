package provider

import "time"

const (
	// WindowWritesDefault is how many incomplete writes a session accepts before ErrFull. The
	// bound keeps Quiesce and the round robin cheap. It is not a memory limit, because writes
	// need no buffers.
	WindowWritesDefault = 256
	windowWritesMax     = 1 << 20

	// NameMax bounds each name in a hello. A node's name and incarnation take at most 64
	// and 20 characters.
	NameMax = 512

	// HandshakesMax bounds the TCP connections without a session, so that idle ones cannot
	// use up the file descriptors.
	HandshakesMax = 1024

	// KeepAliveProbes is how many probes in a row must go unanswered, so that one lost
	// packet does not end a session.
	KeepAliveProbes = 3

	// DialTimeoutDefault outlasts a lost SYN and its retransmissions (after 1 s, then 2 s).
	DialTimeoutDefault = 5 * time.Second

	// HandshakeTimeoutDefault is generous: the same message triggers Connect on both sides, so a gap of
	// seconds means that the peer is in trouble.
	HandshakeTimeoutDefault = 10 * time.Second

	// acceptPause is the wait after Accept fails, usually for lack of file descriptors.
	acceptPause = 50 * time.Millisecond
)
