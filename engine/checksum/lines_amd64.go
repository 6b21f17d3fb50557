package checksum

import "golang.org/x/sys/cpu"

var hasVectors = cpu.X86.HasAVX2

// vectorLines returns what plainLines does for n > 0 whole lines. It asks the CPU for the bytes ahead of each, which may be at any address.
//
//go:noescape
func vectorLines(p *byte, n int, w *Weights, line, ahead uint64) uint64
