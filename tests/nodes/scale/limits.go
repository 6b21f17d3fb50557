package scale

import "time"

const (
	// latency is the one-way delay of the network. It is higher than in a real data center, to make up for
	// message handling, which takes no virtual time.
	latency = time.Millisecond

	// startSpread is the time within which processes that are started together come up.
	startSpread = time.Second

	// peerTimeout is the shortest that a node allows, so that both halves of a partition declare each other dead.
	peerTimeout = 2 * time.Second

	// partitionLength is more than twice the suspicion period of gossip at 1,000 nodes.
	partitionLength = 15 * time.Second

	// rollingBatches makes a rolling restart take down a fifth of the instances at a time, or at least one.
	rollingBatches = 5

	// restartHalfNodesMost is the largest cluster whose default run includes the restart of half. Each node
	// probes each restarted node in a goroutine of its own, so 1,000 nodes need more than 18 GB.
	restartHalfNodesMost = 500

	// permitLeast is how long an unanswered handshake counts against pairing.Limits.Handshakes, at least.
	permitLeast = 125 * time.Millisecond

	// progressEvery is how often a long wait is reported.
	progressEvery = 5 * time.Second

	// window is how long traffic is counted. It spans two rounds of gossip's slowest timer, Timing.Rejoin.
	window = 10 * time.Second

	// pollEvery is the resolution of the reported times.
	pollEvery = 100 * time.Millisecond

	// waitLimit limits each wait, so that a cluster that never recovers fails the run.
	waitLimit = 10 * time.Minute

	// quietPackets is a threshold in packets per node per second. A lower rate means that gossip has no updates
	// left to repeat. Probes and their answers take 4 packets per second, and updates take up to 30.
	quietPackets = 4.5

	// timersExpire is longer than the timers that outlive a closed memberlist.
	timersExpire = time.Minute
)

// The model determines the size of the engine descriptions that nodes exchange. The pools are large enough
// that no room waits for pages.
const (
	model      = "llama-3.1-8b"
	pageTokens = 64
	poolPages  = 1024
	poolRooms  = 64
	roomTokens = 1024
)
