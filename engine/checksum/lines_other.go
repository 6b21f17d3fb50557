//go:build !amd64

package checksum

const hasVectors = false

func vectorLines(*byte, int, *Weights, uint64, uint64) uint64 {
	panic("this processor has no vector code")
}
