package sums

const (
	// BytesMost bounds an Order, so that a gather waits behind it for about a millisecond on a GPU. With unitsMost,
	// its table is no larger than that of a part. An order never cuts a page or slot of one layer, and engines refuse a larger order.
	BytesMost = 256 << 20
	unitsMost = 15000

	// OpenMost is the number of sum tables for which an engine has space. They need no slot: a stopped server that holds
	// slots would otherwise fail healthy direct rooms.
	OpenMost = 4

	// errorBytesMost limits the text of an error from an engine.
	errorBytesMost = 512
)
