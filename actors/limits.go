package actors

import "time"

const (
	// lanesBehind is how long a mailbox waits for a busy worker before another one starts. Waking
	// another processor takes about as long.
	lanesBehind = 20 * time.Microsecond

	// lanesGuard is how long the queue may stand still before the running workers count as stuck.
	// Only an actor that blocks takes that long.
	lanesGuard = time.Millisecond

	// lanesThroughput is how many messages a mailbox handles before it yields to other goroutines.
	// It is the runtime's default.
	lanesThroughput = 300
)
