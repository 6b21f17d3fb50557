package actors

import "time"

// The constants in this file tune Lanes, the dispatcher in workers.go. Lanes has one queue of mailboxes
// with pending messages. Its workers are goroutines that take mailboxes from that queue and run them.

const (
	// workerDelay is how long a mailbox waits for a busy worker before another one starts. Waking
	// another processor takes about as long.
	workerDelay = 20 * time.Microsecond

	// workerGuard is how long the dispatcher's queue of mailboxes may stand still before the running
	// workers count as stuck. Only an actor that blocks takes that long.
	workerGuard = time.Millisecond

	// workerThroughput is how many messages a mailbox handles before it yields to other goroutines.
	// It is the runtime's default.
	workerThroughput = 300
)
