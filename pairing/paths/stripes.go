package paths

import "math"

const (
	// RingStripe is the stripe on which scattered parts arrive. No provider uses it, so an arrival from a ring
	// cannot stand in for a lost one from a provider.
	RingStripe = math.MaxUint32

	// OutboxStripe is like RingStripe, for parts that are scattered from an outbox slot.
	OutboxStripe = RingStripe - 1
)

// Scatters reports whether the arrivals on a stripe are scattered parts.
func Scatters(stripe uint32) bool { return stripe == RingStripe || stripe == OutboxStripe }
