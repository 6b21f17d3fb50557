// Package codes names the reasons that programs tell apart. A code travels beside the sentence for people, so that the
// sentence may change. Other reasons have no code.
//
// Engines add codes of their own, which a node only passes on. python/kvferry/codes.py has those.
package codes

// BytesMost limits a code from an engine or a peer.
const BytesMost = 32

// Why a room has failed.
const (
	UsedBefore = "used-before" // an earlier room has had the same number
	Misrouted  = "misrouted"   // the request is not at the prefill server that it names
	Outage     = "outage"      // the network to a node that lives carries nothing
	SlowLink   = "slow-link"   // the room's time has run out while bytes flowed
	TimedOut   = "timed-out"   // an engine gives this with an abort at its own time limit
	// ClientError means that the request itself is wrong, such as its rank of prefill. Engines give this code too.
	ClientError = "client-error"
	// SameWeights means that the prompts differ, although both sides have equal weights and adapters.
	SameWeights = "same-weights"
)

// Why a pair takes the ring.
const (
	NoDeviceMemory = "no-device-memory" // the link's provider does not reach it
	Unregistered   = "unregistered"     // a provider has refused the cache
)

// Why a pair does not use prefill's outbox.
const (
	ExportRefused = "export-refused"
	ExportHangs   = "export-hangs"
	MapRefused    = "map-refused"
	MapHangs      = "map-hangs"
)

// Why a link has its provider.
const (
	FirstChoice = "first-choice"
	PeerPrefers = "peer-prefers" // only the side that dials learns why a provider has failed, and the other side sees this
	PassedOver  = "passed-over"  // this node knows why it has no better one
	NoEFAThere  = "no-efa-there" // the peer does not offer efa
	NoEFAHere   = "no-efa-here"  // efa has not started at this node, which alone knows why
)
