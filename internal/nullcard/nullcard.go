// Package nullcard lets a benchmark switch the verbs provider to RDMA cards that move no payload. It keeps
// that switch out of the provider's public names.
package nullcard

const (
	// Cards is the number of cards. They are named null0, null1 and so on, and all reach each other.
	Cards = 8

	// RealBytes is the size of the largest registration that the cards read and write. Records and probes fit.
	RealBytes = 64 << 10

	// Unmapped is the lowest address that the cards never touch. It suits made-up device memory.
	Unmapped = 1 << 56
)

// Use replaces libibverbs for the whole process and for good. The function that it returns counts the requests
// and the bytes that the cards have skipped. Package verbs sets Use, except in builds without cgo.
var Use func() (skipped func() (requests, bytes uint64))
