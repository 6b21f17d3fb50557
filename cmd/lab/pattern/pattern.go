// Package pattern fills KV caches with bytes that depend on their position, and checks them
// after a transfer. It also detects writes to memory that was never granted.
package pattern

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
)

// A row of one head holds the little-endian 64-bit words
//
//	seed, seed+patternStep, seed+2*patternStep, ...
//
// The seed is a hash of the room, component, layer, head and row, so a misplaced row differs in almost
// every byte. Filling costs one addition per word, so memory bandwidth limits its speed.
const (
	patternStep  = 0x9e3779b97f4a7c15
	patternHead  = 0xd6e8feb86659fd93
	patternToken = 0xa0761d6478bd642f

	// canary fills all decode memory that is not granted, so that a stray write shows as another
	// value. One in 256 stray bytes happens to equal the canary and goes unnoticed.
	canary = 0xc5

	metaComponent = "metadata" // the component name that seeds the metadata row
)

// mix64 is the SplitMix64 finalizer. It maps different inputs to different outputs.
func mix64(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// patternBase returns the part of the seed that all rows of a tensor share.
func patternBase(room uint64, component string, layer int) uint64 {
	h := fnv.New64a()
	h.Write([]byte(component))
	return mix64(mix64(mix64(room+patternStep)^h.Sum64()) + uint64(layer)*patternStep)
}

// patternSeed returns the first word of a row.
func patternSeed(base uint64, head int, token uint64) uint64 {
	return mix64(base + uint64(head)*patternHead + token*patternToken)
}

func fillRow(b []byte, seed uint64) {
	for len(b) >= 32 {
		w := b[:32]
		binary.LittleEndian.PutUint64(w, seed)
		binary.LittleEndian.PutUint64(w[8:], seed+patternStep)
		binary.LittleEndian.PutUint64(w[16:], seed+(2*patternStep&(1<<64-1)))
		binary.LittleEndian.PutUint64(w[24:], seed+(3*patternStep&(1<<64-1)))
		seed += 4 * patternStep & (1<<64 - 1)
		b = b[32:]
	}
	for ; len(b) > 0; seed += patternStep {
		var w [8]byte
		binary.LittleEndian.PutUint64(w[:], seed)
		b = b[copy(b, w[:]):]
	}
}

// wrongInRow counts the bytes that differ from what fillRow writes.
func wrongInRow(b []byte, seed uint64) uint64 {
	rest, word, differ := b, seed, uint64(0)
	for len(rest) >= 32 {
		w := rest[:32]
		differ |= binary.LittleEndian.Uint64(w) ^ word
		differ |= binary.LittleEndian.Uint64(w[8:]) ^ (word + patternStep)
		differ |= binary.LittleEndian.Uint64(w[16:]) ^ (word + (2 * patternStep & (1<<64 - 1)))
		differ |= binary.LittleEndian.Uint64(w[24:]) ^ (word + (3 * patternStep & (1<<64 - 1)))
		word += 4 * patternStep & (1<<64 - 1)
		rest = rest[32:]
	}
	if differ == 0 && len(rest) == 0 {
		return 0
	}
	wrong := uint64(0)
	for i := range b {
		word := seed + uint64(i/8)*patternStep
		if b[i] != byte(word>>(i%8*8)) {
			wrong++
		}
	}
	return wrong
}

// canaries is a block of canary bytes, for fast copies and comparisons.
var canaries = bytes.Repeat([]byte{canary}, 64<<10)

func fillCanaries(b []byte) {
	for len(b) > 0 {
		b = b[copy(b, canaries):]
	}
}

// wrongCanaries counts the bytes that are not canaries.
func wrongCanaries(b []byte) uint64 {
	wrong := uint64(0)
	for len(b) > 0 {
		n := min(len(b), len(canaries))
		if !bytes.Equal(b[:n], canaries[:n]) {
			wrong += uint64(n - bytes.Count(b[:n], canaries[:1]))
		}
		b = b[n:]
	}
	return wrong
}

// Damage counts wrong bytes.
type Damage struct {
	Bytes uint64
	First string // location of the first wrong byte
}

// Add counts n wrong bytes. If they are the first ones, it sets d.First to the result of where().
func (d *Damage) Add(n uint64, where func() string) {
	if n == 0 {
		return
	}
	if d.Bytes == 0 {
		d.First = where()
	}
	d.Bytes += n
}

// Place identifies one row of one head.
type Place struct {
	Component   string
	Layer, Head int
	Row         uint64 // index in the request (usually the token number); for a slot component, index in the slot
}

func (p Place) String() string {
	return fmt.Sprintf("component %s, layer %d, head %d, row %d", p.Component, p.Layer, p.Head, p.Row)
}
