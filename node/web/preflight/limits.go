package preflight

import (
	"fmt"
	"time"
)

const (
	// bytesDefault and bytesMost are the payload of one data check. The default spans several writes.
	bytesDefault = 4 << 20
	bytesMost    = 64 << 20

	// scratchesMost is how many scratch regions a node holds for sending, and how many for receiving.
	scratchesMost = 2

	// checksMost is how many data checks one preflight runs at a time, and thus how many links they hold.
	checksMost = 8

	// bareChecksMost limits the data checks of a cluster without pairs. Up to 64 nodes, it covers every
	// pair of nodes in both directions.
	bareChecksMost = 4096

	// linkWait is how long a data check waits for its link. The first handshake may try a provider whose
	// packets are dropped. The link gives up on that provider only after pairing.Limits.ConnectTimeout.
	linkWait = 8 * time.Second

	// linkPoll is how often a data check polls the link's state: about the time of one handshake.
	linkPoll = 5 * time.Millisecond

	// writeWait limits the writes of a data check. moveWait limits each side's work after its link is up.
	// checkWait limits the whole check. The inner limits are shorter, so that the sender and the receiver have
	// time to report what they waited for.
	writeWait = 9 * time.Second
	moveWait  = 10 * time.Second
	checkWait = 20 * time.Second

	// runMost limits a preflight. Checks that have not run by then fail.
	runMost = 10 * time.Minute
)

// CheckBytes returns an error if a data check cannot move so many bytes. Zero selects the default.
func CheckBytes(bytes uint64) error {
	if bytes > bytesMost {
		return fmt.Errorf("bytes: got %d, want at most %d", bytes, bytesMost)
	}
	return nil
}
