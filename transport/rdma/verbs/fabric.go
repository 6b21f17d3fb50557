package verbs

import "fmt"

// fabric abstracts libibverbs, so that tests can substitute a simulation that injects hardware
// faults.
type fabric interface {
	// open opens a port of a device. A failed library call gives a *CallError.
	open(device string, port int) (nic, error)
}

// nic is an open device with a protection domain.
type nic interface {
	limits() Limits

	// register registers memory, which must stay mapped until deregister. Errors are
	// *MemoryError.
	register(w window, access access) (registration, error)

	// queue creates a queue pair with its own completion queue, which cannot overflow. The
	// resulting size may differ from want. A failed library call gives a *CallError.
	queue(want queueSize) (queue, error)

	// next waits for an event of the device. After close it returns an error.
	next() (deviceEvent, error)

	// close closes the device. All its queues and registrations must have been released.
	close() error
}

// window is a range of host memory or of a dma-buf to register.
type window struct {
	addr   uint64 // the address that work requests use for the first byte
	bytes  uint64
	dmabuf int // file descriptor; -1 for host memory
	offset uint64
}

// access holds the permissions of a registration.
type access struct {
	remote  bool // peers with the key may write it
	relaxed bool // peers' writes may become visible in any order, but all before their arrival is reported
	read    bool // a loopback queue pair may read it; peers never get this key
}

type registration interface {
	keys() (local, remote uint32)
	deregister() error
}

// queueSize is the capacity of a queue pair.
type queueSize struct {
	Sends, Receives int // requests
	Pieces          int // scatter/gather entries per send
	Chain           int // requests per call
}

// queue is a queue pair with its completion queue. One goroutine posts writes, and another
// polls, waits and posts receives.
type queue interface {
	number() uint32
	size() queueSize

	// accept moves the queue pair to ready-to-receive. The peer may send once it has returned.
	accept(l *link) error
	// send moves the queue pair to ready-to-send. Nothing may be posted until the peer has accepted.
	send(l *link) error
	// fail moves the queue pair to the error state, which flushes all outstanding requests.
	fail() error
	// destroy destroys the queue pair. Afterwards it neither reads nor writes memory.
	destroy() error

	// write posts rows as one chain and returns how many were posted. The last row is signaled
	// and has the ID id+1. The others have the ID id, and produce a completion only if they
	// fail. With imm, the last row consumes one of the peer's receives.
	write(rows []row, id uint64, imm *uint32) (posted int, err error)
	// read is like write, but reads from the remote addresses. Only loopback queue pairs use
	// it.
	read(rows []row, id uint64) (posted int, err error)
	// receive posts n receives without buffers, and returns how many were posted.
	receive(n int) (posted int, err error)

	// poll appends a bounded number of completions.
	poll(to []completion) ([]completion, error)
	// arm requests a notification for the next completion, which makes wait return. Earlier
	// completions might not cause one.
	arm() error
	// wait blocks until there is a completion after arm, or until wake. It may return
	// spuriously.
	wait() error
	// wake makes the current and all later calls of wait return.
	wake()
}

// receiveID is the ID of every receive. Writes have smaller IDs.
const receiveID = 1 << 63

// proofID is the ID of every proof. Chunks have smaller IDs.
const proofID = 1 << 62

// piece is a scatter/gather entry in local memory.
type piece struct {
	addr   uint64
	length uint32
	lkey   uint32
}

// row is one work request, which gathers local pieces to one remote address.
type row struct {
	pieces []piece
	remote uint64 // address
	rkey   uint32
}

// link holds the parameters for connecting a queue pair.
type link struct {
	Port         int
	Partition    int // index of the partition key
	Local        GID
	Remote       [16]byte // GID
	RemoteLID    uint16   // InfiniBand
	Global       bool     // packets have a global header
	MTU          int      // bytes; the smaller of the two ports' MTUs
	RemoteNumber uint32   // the peer's queue pair number
	LocalPSN     uint32   // 24 random bits, so that late packets of an earlier connection are rejected
	RemotePSN    uint32
	Timeout      uint8 // 4.096 us << Timeout until a packet is sent again
	Retries      uint8 // at most 6; some drivers treat 7 as infinite
	RNRRetries   uint8 // retries if the peer has no receive posted; at most 6
	Loop         bool  // the queue pair is connected to itself, and allows reads too
	TrafficClass uint8
	ServiceLevel uint8
}

// deviceEvent is an asynchronous event of a device.
type deviceEvent struct {
	kind  eventKind
	queue uint32 // queue pair number, for eventQueue
	port  int    // port number, for port events
	text  string // the event's name, for logs

	repeated bool // the provider is looking at the port a second time
}

type eventKind uint8

const (
	eventOther    eventKind = iota
	eventQueue              // a queue pair, or its completion queue, has failed
	eventDevice             // the whole device has failed
	eventPortDown           // a port has gone down
	eventPort               // a port is active, or its addresses have changed
)

// QueueError reports a failed work request.
type QueueError struct {
	Device string
	Status Status
	Vendor uint32 // vendor-specific error code
}

func (e *QueueError) Error() string {
	return fmt.Sprintf("verbs: %s: %s (vendor error %#x): caused by %s%s", e.Device, e.Status, e.Vendor, e.Status.Blame(), e.Status.advice())
}
