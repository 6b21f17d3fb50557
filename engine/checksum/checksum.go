// Package checksum defines the sum by which caches are verified. Sum in engine.proto has the same definition for engines.
//
// The checksum is linear in every byte, so the sums of any cut of the same rows add up to the same number. It sees
// every change within one word. It misses any other with a probability below 2^-26, and a fault that repeats meets new keys.
package checksum

import (
	"crypto/sha256"
	"encoding/binary"
)

const (
	lineBytes = 256
	lineWords = lineBytes / 4
)

// Mix is the finalizer of SplitMix64.
func Mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xBF58476D1CE4E5B9
	x = (x ^ x>>27) * 0x94D049BB133111EB
	return x ^ x>>31
}

// Key returns the number of the first line in one layer of a box. A grant's ID is new for each room, attempt and writer.
func Key(grant [16]byte, box, layer int) uint64 {
	var in [len(grant) + 8]byte
	copy(in[:], grant[:])
	binary.LittleEndian.PutUint64(in[len(grant):], uint64(box)<<32|uint64(layer))
	digest := sha256.Sum256(in[:])
	return binary.LittleEndian.Uint64(digest[:])
}

// Columns returns the odd weights of a line's words, as an order has them.
func Columns(grant [16]byte) []byte {
	const noBox = -2 // a metadata row has -1
	columns, first := make([]byte, 0, lineBytes), Key(grant, noBox, 0)
	for c := range uint64(lineWords) {
		columns = binary.LittleEndian.AppendUint32(columns, uint32(Mix(first+c)>>32)|1)
	}
	return columns
}

// Lines returns the number of lines in a row. Each row begins a new line.
func Lines(rowBytes uint64) uint64 { return (rowBytes + lineBytes - 1) / lineBytes }

// IsWhole reports whether a row ends with a line. Rows that do, and that follow each other in memory, can be summed as one.
func IsWhole(rowBytes uint64) bool { return rowBytes%lineBytes == 0 }

// Weights is the decoded result of Columns. Its last word is padding, which vectorLines loads and does not use.
type Weights [lineWords + 1]uint32

// WeightsOf decodes the result of Columns.
func WeightsOf(columns []byte) (w Weights) {
	for c := range lineWords {
		w[c] = binary.LittleEndian.Uint32(columns[4*c:])
	}
	return w
}

// Row returns the sum of a row whose first line has the given number. ahead changes only the speed: it is the distance
// from the row's bytes to those that will be summed soon.
func (w *Weights) Row(row []byte, line, ahead uint64) uint64 {
	whole := len(row) / lineBytes
	if !hasVectors || whole == 0 {
		return w.plainLines(row, line)
	}
	return vectorLines(&row[0], whole, w, line, ahead) + w.plainLines(row[whole*lineBytes:], line+uint64(whole))
}

// plainLines is the definition of Row.
func (w *Weights) plainLines(row []byte, line uint64) (sum uint64) {
	for ; len(row) > 0; line++ {
		n := min(len(row), lineBytes)
		sum, row = sum+(Mix(line)|1)*weigh(row[:n], w), row[n:]
	}
	return sum
}

// weigh adds the words of a line, each times the weight of its column.
func weigh(line []byte, columns *Weights) (sum uint64) {
	word := func(b []byte) uint64 { return uint64(binary.LittleEndian.Uint32(b)) }
	c := columns[:]
	for ; len(line) >= 16 && len(c) >= 4; line, c = line[16:], c[4:] {
		sum += word(line)*uint64(c[0]) + word(line[4:])*uint64(c[1]) + word(line[8:])*uint64(c[2]) + word(line[12:])*uint64(c[3])
	}
	for i, b := range line {
		sum += uint64(b) << (i % 4 * 8) * uint64(c[i/4])
	}
	return sum
}
