package scale

import (
	"encoding/binary"
	"hash/maphash"
	"sync"
)

// Parts of memberlist's packet format. A packet starts with its type. A compound packet goes on with the
// number of its messages, their 16-bit lengths, and the messages.
const (
	suspectType, deadType = 3, 5 // an "alive" message has type 4, so types 3 to 5 are membership news
	compoundType          = 7
	checksumType          = 12
	checksumBytes         = 5
)

// repeats removes the copies of membership news that one process has already received. memberlist sends each
// piece of news to a node about 24 times, and ignores all copies but the first. Decoding them would take most
// of the simulation's time. They still count as traffic.
type repeats struct {
	mu   sync.Mutex
	seen map[uint64]struct{}
}

var repeatsSeed = maphash.MakeSeed()

// remove returns a packet without the repeated news. It returns nil if nothing is left.
func (r *repeats) remove(packet []byte) []byte {
	if packet[0] == checksumType {
		packet = packet[checksumBytes:]
	}
	if packet[0] != compoundType {
		return packet
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	count := int(packet[1])
	header, rest := []byte{compoundType, 0}, packet[2+2*count:]
	var kept []byte
	for i := range count {
		length := packet[2+2*i:][:2]
		message := rest[:binary.BigEndian.Uint16(length)]
		if rest = rest[len(message):]; !r.repeatedLocked(message) {
			header[1]++
			header, kept = append(header, length...), append(kept, message...)
		}
	}
	if kept == nil {
		return nil
	}
	return append(header, kept...)
}

func (r *repeats) repeatedLocked(message []byte) bool {
	if message[0] < suspectType || message[0] > deadType {
		return false
	}
	before := len(r.seen)
	r.seen[maphash.Bytes(repeatsSeed, message)] = struct{}{}
	return len(r.seen) == before
}

// forget starts afresh, for a new process or after packets may have been lost.
func (r *repeats) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen = map[uint64]struct{}{}
}
