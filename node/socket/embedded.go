package socket

import "time"

// CheckEmbedded applies the socket's limits to an engine that runs in the node's own process and allocates its
// pages itself.
func CheckEmbedded(valueBytes uint32, addresses []string) error {
	var r refusal
	r.most("meta bytes", int(valueBytes), valueBytesMax)
	r.addresses(addresses)
	return r.err()
}

// CheckRoom applies the socket's limits to a request of such an engine.
func CheckRoom(room uint64, hash string, limit time.Duration) error {
	return checkRoom(room, hash, "", limit)
}
