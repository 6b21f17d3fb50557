package web

import "time"

const (
	readWait = 5 * time.Second // readWait is how long a client may take to send a request.
	idleMost = time.Minute     // idleMost is how long a connection may be idle between requests.

	// writeWait is how long a client may take to read a response, or one message of a stream. A slower
	// client is disconnected.
	writeWait = 10 * time.Second

	// localWait is how long the local actors have to answer a probe.
	localWait = 2 * time.Second

	// closeWait is how long a closing server waits for streams to send their last line.
	closeWait = 250 * time.Millisecond

	// progressEvery is the interval between the lines that report a drain.
	progressEvery = 250 * time.Millisecond

	// drainMost is the longest time limit that a request may set for a drain.
	drainMost = 24 * time.Hour

	// profileDefault gives a CPU profile 1,000 samples of a busy core. profileMost bounds how long one client keeps
	// the profiler, of which a process has only one.
	profileDefault = 10 * time.Second
	profileMost    = 5 * time.Minute

	// moveWait is how long a starting node waits for another node to give up a port.
	moveWait = 2 * time.Second

	// ownerReads limits the searches for a client's socket. The kernel's list is not a snapshot, and can
	// skip a socket while others close.
	ownerReads = 3

	// paddedDigits is the length of a number in a search for rooms alone. A node keeps this much of a request ID.
	paddedDigits = 128

	// requestBytesMost limits the headers of a request, and also its body.
	requestBytesMost = 16 << 10

	// readersMost limits concurrent GET requests under /v1, including streams. Probes and commands are
	// exempt, so that viewers cannot keep an operator out.
	readersMost = 1024

	// limitDefault and limitMost apply to the query parameter "limit". limitMost is small enough that
	// this many rooms fit in one answer between nodes.
	limitDefault = 200
	limitMost    = 5000
)
