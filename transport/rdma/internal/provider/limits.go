package provider

import "time"

const (
	// WindowWritesDefault is how many incomplete writes a session accepts before ErrFull. The
	// bound keeps Quiesce and the session's send queue cheap. It is not a memory
	// limit, because writes need no buffers.
	WindowWritesDefault = 256
	windowWritesMax     = 1 << 20

	// NameMax bounds each name in a hello. Such a name consists of a node's name (at most 64
	// characters), "#", and the node's incarnation (at most 16 hex digits).
	NameMax = 512

	// HandshakesMax bounds the TCP connections without a session, so that idle ones cannot
	// use up the file descriptors. Serve applies it separately to the connections that have sent
	// a hello and to those that have not, so the total stays below twice this number.
	HandshakesMax = 1024

	// KeepAliveProbes is how many probes in a row should go unanswered before the kernel drops a
	// connection. It is more than 1, so that one lost packet does not end a session. The kernel
	// ignores this count on a socket with a user timeout, so callers of SetTimeouts must choose a
	// user timeout that leaves time for this many probes.
	KeepAliveProbes = 3

	// DialTimeoutDefault outlasts a lost SYN and its retransmissions (after 1 s, then 2 s).
	DialTimeoutDefault = 5 * time.Second

	// HandshakeTimeoutDefault is generous: the two sides normally call Connect one message apart,
	// so a gap of seconds means that the peer is in trouble.
	HandshakeTimeoutDefault = 10 * time.Second

	// acceptPause is the wait after Accept fails, usually for lack of file descriptors.
	acceptPause = 50 * time.Millisecond
)

// movingEvery is the interval of Pace. An arrival takes milliseconds on a fast link, and three unanswered pings take 1.5 s.
const movingEvery = 250 * time.Millisecond
