package survey

import "time"

const (
	// answerWait is how long nodes have to answer. A healthy node needs milliseconds. waitPerNode is
	// added for each member, because the asking node has to connect to them all and decode their answers.
	answerWait  = time.Second
	waitPerNode = time.Millisecond

	// holdMost is how long a node holds a query that waits for a change. It is thus also the interval at
	// which load is refreshed and a frozen node is noticed.
	holdMost = time.Second

	// pace is the shortest interval between two updates of a feed. It merges bursts of changes.
	pace = 10 * time.Millisecond

	// retryPause is the wait before a feed asks a node again that did not answer.
	retryPause = 500 * time.Millisecond

	// asksMost is how many nodes one fan-out asks at a time, and fanOutsMost how many different fan-outs
	// run at a time.
	asksMost    = 256
	fanOutsMost = 4

	// answersMost is how many answers a node computes at a time, so that queries cannot crowd out rooms.
	answersMost = 4

	// entriesMost limits the rooms, holders or events that one fan-out collects, at up to 1 KiB each.
	// pairsMost does the same for pairs and their links. Each node gets an equal share, and for pairs also what the
	// others leave. For holders, the share applies to each engine of the node, so the total can exceed entriesMost.
	entriesMost = 20_000
	pairsMost   = 100_000

	// elementsMost limits the entries of all lists in one answer. Real entries take more than 32 bytes on
	// average, so a real answer reaches the size limit of 16 MiB first.
	elementsMost = 1 << 19

	// queryElementsMost does the same for a query.
	queryElementsMost = 2 << 10

	// enginesMost limits the engines in one answer, and addressesMost the addresses of each, because merging
	// them takes quadratic time. They equal the limits of the engine socket.
	enginesMost   = 1024
	addressesMost = 64

	// reasonsMost limits the reasons that are listed for one pair.
	reasonsMost = 256
)

func waitFor(members int) time.Duration { return answerWait + time.Duration(members)*waitPerNode }

func share(total, members int) int { return max(1, total/max(1, members)) }
