// Package sums orders the checksums by which rooms are verified, for engines with and without a ring.
//
// A Plan cuts the rows of a grant into orders. The Queue gives them to each engine, by rooms in turn, and adds up the
// answers. An order takes no slot of a ring. A sum fails if its engine answers nothing for too long, or has not read all its bytes.
//
// The package is pure. Package checksum has the algorithm, and the Machine of package ring drives the Queue.
package sums
