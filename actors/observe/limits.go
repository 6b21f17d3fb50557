package observe

import "time"

const (
	// batchEvery is how long a report waits before it is logged and counted. Handling reports in
	// batches keeps that work out of the rooms' path, and costs far less processor time.
	batchEvery = 100 * time.Millisecond

	// pendingMost is how many reports may wait while a log or an exporter blocks. Further ones are
	// dropped and counted, because an actor must not wait.
	pendingMost = 1 << 15

	// endedKept is how many ended rooms a node remembers, at about 400 bytes each. Failures have a
	// separate list, so that complete rooms do not push them out.
	endedKept  = 1 << 14
	failedKept = 1 << 11

	// eventsKept is how many log entries a node remembers, and fieldBytesMost limits each of their values.
	eventsKept     = 1 << 10
	fieldBytesMost = 2 << 10

	// rateWindow is the period over which throughput is averaged, in rateSlots equal parts.
	rateWindow = 5 * time.Second
	rateSlots  = 10

	// pairsKept is how many pairs a node keeps totals for. Instances get new names in each rollout, so the
	// pair that has been idle longest is evicted.
	pairsKept = 1 << 12

	// runsShown is how many runs of page numbers are listed for one holder in each pool.
	runsShown = 16

	// partialIDLeast is the shortest text that matches inside a word of a request ID, and the shortest number that
	// matches any part of one.
	partialIDLeast = 8

	// randomIDLeast is the length of a UUID without its dashes. No client adds a counter to such an ID.
	randomIDLeast = 32

	// addedHeadMost is how much may be left of what an engine has put before an ID, once a label has lost its start.
	addedHeadMost = 20

	// matesTried is how many of the entries that end next are tried as parts of an entry's request. It keeps the time linear
	// if a router gives thousands of requests one number.
	matesTried = 32

	// unlikeApart is how long after an entry's end one with another result counts as another request. The late half of a request
	// gets the result of the first, and no clock is that wrong.
	unlikeApart = 10 * time.Minute
)
