package harness

import (
	"bytes"
	"encoding/binary"
	"hash/fnv"
	"testing"

	"kvferry/actors"
	"kvferry/cmd/lab/named"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/transport/rdma"
)

// Record returns the engine's payload of a metadata row, without the header.
func (e *Engine) Record(row uint32) []byte {
	m := e.KV.Meta
	return e.Memory[m.Region].Bytes()[m.Offset+uint64(row)*m.RowBytes:][:m.RowBytes][actors.MetaHeader:]
}

// Engine is an attached engine with its layout and memory.
type Engine struct {
	T       *testing.T
	KV      *kv.Engine
	Memory  []*rdma.Memory
	Layout  *kv.Instance
	Rank    kv.Rank
	Prefill *node.Prefill // only in the mode Pooled
	Decode  *node.Decode  // only in the mode Pooled

	IsPrefill bool

	attached
	named *named.Engine
}

// Bytes returns a row's bytes in the engine's memory.
func (e *Engine) Bytes(r kv.Row) []byte {
	return e.Memory[r.Region].Bytes()[r.Offset:][:r.Component.HeadBytes]
}

// pattern returns 16 bytes that identify a row and its room.
func pattern(room uint64, r kv.Row) [16]byte {
	var b [16]byte
	binary.LittleEndian.PutUint64(b[:], room<<32|r.Row)
	h := fnv.New32a()
	h.Write([]byte(r.Component.Name))
	binary.LittleEndian.PutUint32(b[8:], h.Sum32())
	b[12], b[13] = byte(r.Layer), byte(r.Head)
	return b
}

// shifted adds an offset to each byte of a pattern, so that the 16-byte blocks of a row differ.
func shifted(p [16]byte, by byte) [16]byte {
	for i := range p {
		p[i] += by
	}
	return p
}

// Fill writes the pattern of a room where its tokens [from, to) are kept.
func (e *Engine) Fill(room uint64, at kv.Placement, from, to uint64) {
	e.Layout.EachRow(e.Rank, &at, from, to, e.filler(room))
}

// FillState writes a room's pattern into its state slot. length is in tokens.
func (e *Engine) FillState(room uint64, at kv.Placement, length uint64) {
	e.Layout.EachStateAt(e.Rank, &at, length, e.filler(room))
}

func (e *Engine) filler(room uint64) func(kv.Row) {
	return func(r kv.Row) {
		p, b := pattern(room, r), e.Bytes(r)
		for i := 0; i < len(b); i += 16 { // in blocks, because the race detector slows down each access
			next := shifted(p, byte(i/16))
			copy(b[i:], next[:])
		}
	}
}

// Check fails the test if any byte of a room differs from its pattern.
func (e *Engine) Check(room uint64, at kv.Placement, from, to uint64) {
	e.T.Helper()
	if wrong := e.Wrong(room, at, from, to); wrong > 0 {
		e.T.Errorf("room %d: %d bytes are wrong", room, wrong)
	}
}

// Wrong counts the bytes that differ from a room's pattern, in tokens [from, to) and in its state. If
// the model has state or a sliding window, to must be the room's length.
func (e *Engine) Wrong(room uint64, at kv.Placement, from, to uint64) (wrong int) {
	compare := func(r kv.Row) {
		if w := r.Component.Window; w > 0 && r.Row+w < to {
			return // outside the sliding window
		}
		p, b := pattern(room, r), e.Bytes(r)
		for i := 0; i < len(b); i += 16 {
			want, got := shifted(p, byte(i/16)), b[i:min(i+16, len(b))]
			if bytes.Equal(got, want[:len(got)]) {
				continue
			}
			for k := range got {
				if got[k] != want[k] {
					wrong++
				}
			}
		}
	}
	e.Layout.EachRow(e.Rank, &at, from, to, compare)
	e.Layout.EachStateAt(e.Rank, &at, to, compare)
	return wrong
}
