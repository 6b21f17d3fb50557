package packing

const (
	// Align is the alignment of each piece in its slot, and of a slot's size. A GPU copies 16 bytes at a time.
	Align = 16

	// PiecesMost and unitsMost bound the table of a part to about 220 KB, which a link can carry. They fit one page of the keys and
	// values of 500 layers, and a slot of 16 MiB with 512 bytes for each token.
	PiecesMost = 1024
	unitsMost  = 32768

	// spareShare lets an eighth of a slot stay empty, which is the size of a long copy by default. Cutting a copy makes two new
	// lists of units, which the sender must encode and the receiver must check.
	spareShare = 8
)
