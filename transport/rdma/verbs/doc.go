// Package verbs implements rdma.Provider for InfiniBand and RoCE, with one-sided writes over
// reliable connections. It loads libibverbs at run time, so the same binary runs on hosts
// without it. The package also builds without cgo, in which case Listen returns an error.
//
// # Terms
//
//   - A card is a local port in use. A node describes each of its cards to its peers as a rail.
//     The choice of ports is a pure function of sysfs, so it can be tested without the hardware.
//   - The channel is a session's TCP control connection, authenticated by the generation's
//     nonces.
//   - A stripe is a queue pair between a local card and one of the peer's rails.
//   - A proof is a write of at most one packet, to unused records. A stripe carries data only after its proof has completed.
//   - A place says which cards are near to some memory, and which have no key for it. A track holds
//     the queued writes between a local place and one of the peer's.
//   - A chunk is a part of a write that is posted as one chain of work requests.
//   - A record ends each chunk, and holds its size and sequence number. It is sent by
//     WRITE_WITH_IMM, and the immediate identifies the grant.
//   - An arrival is the completion that a record causes at the receiver.
//
// The writes of one room share a tag (rdma.Tag). A track queues its writes by tag, and an idle
// stripe takes one chunk from each tag in turn. Each record consumes a receive at the peer, which
// announces its posted receives as credits on the channel.
//
// # Choosing stripes
//
// The dialer offers stripes until every rail of both sides has a partner (partners.go). The session
// is up with the first proven one. A track uses the proven stripes that are nearest to its places
// (track.go). If none joins the nearest cards of both, either side can ask for one.
//
// When a stripe fails, both sides destroy their ends and confirm it, and all other stripes prove
// themselves again. Only then are its unfinished chunks sent on another stripe. The session ends
// with its last stripe. A stripe that stands still while others work counts as failed, long before
// its card gives up. If no stripe has keys for a write's memory, the write is refused with
// rdma.ErrDeviceMemory. If the session ends while no stripe works, or because its channel stands still,
// its error matches rdma.ErrSilent.
//
// # Stopping writes
//
// A peer with a region's key can write anywhere in the region, so peers must be trusted. The
// receiver announces grants on the channel, and the sender checks its own writes against them.
// Revoke therefore leaves an announced grant open and asks the peer to stop. The grant closes
// when the peer has confirmed and all its arrivals have been counted.
//
// Fence does not need the peer: it moves every queue pair to the error state, drains it and
// destroys it. If a device hangs during these steps, the grants given to the peer stay open,
// and writes that the device may still read stay incomplete.
//
// Provider.mu guards all state that has no lock of its own. No slow library call is made under it,
// so a hung device affects only its own sessions. Posters check and cut their writes without it.
package verbs
