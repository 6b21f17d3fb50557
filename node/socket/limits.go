package socket

import (
	"time"

	"kvferry/messages"
)

// Version is the protocol version of this build.
const Version = 1

// The limits of the engine socket.
const (
	// pagesMax is how many page numbers must fit in one call, over all windows. A request of 1,048,576 tokens in
	// pages of one token needs half of it, which leaves the other half for its sliding windows.
	pagesMax = 2 << 20

	// callBytesMax fits the longest call: its 4-byte page numbers, an inline value and names.
	callBytesMax = 4*pagesMax + 1<<20

	// partsMax limits the strings and nested messages in a frame. An attachment has one per layer and tensor,
	// a few thousand in all. Without the limit, a frame of empty two-byte messages would grow a hundredfold
	// when parsed.
	partsMax = 1 << 16

	// bufferKeptMax is the largest buffer that a connection keeps from one frame to the next.
	// Calls with 131,072 pages fit.
	bufferKeptMax = 1 << 20

	// RegionsMax allows separate memfds for the keys and values of 500 layers. Each region costs the node a
	// descriptor and a mapping.
	RegionsMax = 1024

	// FilesMax limits the descriptors of an attachment. Beside one for each region and the ring's, it allows
	// a cache of 1 TiB in parts of 1 GiB.
	FilesMax = RegionsMax + 1 + 1024

	// filesPerMessage is the kernel's limit on descriptors per message (SCM_MAX_FD).
	filesPerMessage = 253

	// firstMessageWait is how long a new connection may take for its first message. An engine
	// sends it at once; one that is swapped out needs seconds.
	firstMessageWait = 10 * time.Second

	// queueBytesMax limits unsent data. It fits 300 results with the largest inline value, or calls with 16
	// million pages. A larger backlog means that the peer has stopped reading.
	queueBytesMax = 64 << 20

	// NotificationBytesMax limits a message to an engine. The longest is Attached, which lists all pages that earlier
	// attachments still hold.
	NotificationBytesMax = queueBytesMax

	// connectionsMax bounds the connections of a node. Each engine needs one, and two if it
	// has both roles; a host has a few dozen.
	connectionsMax = 1024

	// ownerWait is how long an attachment waits for the previous owner of its memory. The node may notice a
	// closed connection slightly later than the engine.
	ownerWait = time.Second

	// refusalWait is how long the node tries to send an engine the reason for closing its connection.
	refusalWait = time.Second

	// followWait is how long after a rank's goodbye an orphaned node serves the other ranks of its instance, until they say theirs.
	// It is well below the 60 s that a restarted rank waits for the server's next node.
	followWait = 30 * time.Second

	// shareWait is how long Share waits for an engine's socket to accept a message. The socket buffers
	// hundreds, so a full one means that the engine has stopped reading.
	shareWait = time.Second

	// shareWaitSteps is the number of short waits that make up shareWait. If the node's own process is paused,
	// only one of them expires, so the engine is not blamed for the pause.
	shareWaitSteps = 10

	// borrowWait is how long a node waits for the descriptor of an outbox. The lending node answers at once, unless it is stopped.
	// A lender waits as long for the secret.
	borrowWait = 5 * time.Second

	// lenderBytes is the size of the random name or secret of a lending socket, which nobody can guess and take first.
	lenderBytes = 16

	// acceptPause is the delay before the next accept when the process has run out of descriptors.
	acceptPause = 50 * time.Millisecond

	// nameTakenEvery is the time between warnings that two servers have one name. Each rank tries again five times a second.
	nameTakenEvery = time.Minute

	// signPause is the time between signs of life while accepts fail. Engines give a silent node up after 4 s.
	signPause = time.Second

	// progressEvery is the time between two Registering messages. It is far below an engine's wait for an answer, 60 s by default.
	progressEvery = time.Second

	// cardsMax limits the cards that an engine names. A node uses fewer.
	cardsMax = 64

	// orderedFrom is the compute capability of Hopper. From there on, NCCL flushes no writes to a GPU of an x86-64 host.
	orderedFrom = 90

	// refsTries and refsPause control the retries after ETOOMANYREFS. The kernel limits a user's descriptors
	// in flight, and receivers normally read them within milliseconds.
	refsTries = 100
	refsPause = 10 * time.Millisecond

	// lockWait is how long Listen waits while another node creates a socket in the same directory. That
	// normally takes less than a millisecond.
	lockWait = 2 * time.Second

	// valueBytesMax limits a room's inline value. It leaves 64 KiB for the rest of a Done in one message between nodes.
	// Larger data belongs in a slot component, which moves over shared memory or RDMA.
	valueBytesMax = 192 << 10

	// limitMin and limitMax bound a room's time limit. The minimum is one timer tick. The maximum is a day,
	// because an ended room's number stays blocked for at least the room's time limit.
	limitMin = time.Millisecond
	limitMax = 24 * time.Hour

	// tokensMax is the longest request that package kv plans.
	tokensMax = 1 << 40

	// componentsMax and layersMax bound a model, as package kv does.
	componentsMax = 1 << 8
	layersMax     = 1 << 14

	// factsMax limits a model's facts, since every peer receives all of them. A model's attention
	// settings take a few dozen facts. Package kv allows 64, including those that the node adds. An engine
	// with a fact per tensor should send one hash of them.
	factsMax = 56

	// featuresMax limits the features that an engine asks for, and so the reasons of its refusal.
	featuresMax = 64

	// textBytesMax limits names and values that the node displays or compares.
	textBytesMax = 4 << 10

	// reasonBytesMax limits the reason for an abort, which is sent to every node of the room.
	reasonBytesMax = 1 << 10

	// addressesMax bounds the addresses of one instance. An instance may list a host name and an IP
	// address for each network interface.
	addressesMax = 64

	// addressBytesMax fits the longest DNS name, brackets and a port.
	addressBytesMax = 262
)

// Compile-time checks: an abort's reason fits in a cause, a call in the queue, and pages and value in a
// call.
const (
	_ uint = messages.CauseTextMost - reasonBytesMax
	_ uint = queueBytesMax - callBytesMax
	_ uint = callBytesMax - 4*pagesMax - valueBytesMax
)
