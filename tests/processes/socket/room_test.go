package socket

import (
	"bytes"
	"encoding/binary"
	"sync/atomic"
	"time"

	"kvferry/engine"
	"kvferry/kv"
)

// numbers gives each room a number of its own.
var numbers atomic.Uint64

// room is one request that goes from prefill to decode.
type room struct {
	number          uint64
	prefill, decode *engineProcess
	sent, received  engine.Handle
	source, target  []uint32
	limit           time.Duration
}

// newRoom creates a room with the given pages, and fills the source pages with its pattern.
func newRoom(p, d *engineProcess, source, target []uint32) *room {
	r := &room{number: numbers.Add(1), prefill: p, decode: d, source: source, target: target, limit: 30 * time.Second}
	r.sent, r.received = p.handle(), d.handle()
	p.rows(source, func(at int, row []byte) { copy(row, r.row(at)) })
	return r
}

// all returns all page numbers of an engine, in ascending or reversed order.
func all(e *engineProcess, reversed bool) []uint32 {
	out := make([]uint32, e.pages())
	for i := range out {
		if out[i] = uint32(i); reversed {
			out[i] = e.pages() - 1 - uint32(i)
		}
	}
	return out
}

func (r *room) length() uint64 { return uint64(len(r.source)) * pageTokens }

// row returns the expected content of a row, given the row's index from engineProcess.rows.
func (r *room) row(at int) []byte {
	var word [8]byte
	binary.LittleEndian.PutUint64(word[:], r.number<<32|uint64(at)+1)
	return bytes.Repeat(word[:], rowBytes/8)
}

// rows visits the rows of the pages, tensor by tensor and in token order.
func (e *engineProcess) rows(pages []uint32, visit func(at int, row []byte)) {
	at := 0
	for i := range e.Layout.Engines[0].Shards {
		s := &e.Layout.Engines[0].Shards[i]
		for _, l := range s.Layers {
			for _, p := range pages {
				for r := range s.PageTokens {
					offset := s.RowOffset(l, p, r, 0)
					visit(at, e.memory.Bytes()[offset:offset+rowBytes])
					at++
				}
			}
		}
	}
}

func table(first uint64, pages []uint32) []kv.PoolTable {
	return []kv.PoolTable{{PageTable: kv.PageTable{First: first, Pages: pages}}}
}

func (r *room) open() {
	r.prefill.call(engine.Open{Handle: r.sent, Room: r.number, Length: r.length(), Hash: "h", Limit: r.limit})
}

func (r *room) receive() {
	r.decode.call(engine.Receive{
		Handle: r.received, Room: r.number, Prefill: engine.Prefill{Instance: r.prefill.Instance, DP: -1},
		Length: r.length(), Pages: table(0, r.target), Hash: "h", Limit: r.limit,
	})
}

// granted waits until decode has granted its pages or the room has failed. The room can expire
// first, because engines that reattach delay all rooms between the two nodes.
func (r *room) granted() {
	r.prefill.t.Helper()
	r.prefill.await("grant", func(k *observed) bool { return k.room(r.sent).granted || k.room(r.sent).failed })
}

// half sends the first half of the pages as a chunk. last sends the rest.
func (r *room) half() {
	n := len(r.source) / 2
	r.prefill.call(engine.Chunk{Handle: r.sent, Tokens: uint64(n) * pageTokens, Pages: table(0, r.source[:n])})
}

func (r *room) last() {
	n := len(r.source) / 2
	r.prefill.call(engine.Chunk{
		Handle: r.sent, Tokens: r.length(), Pages: table(uint64(n)*pageTokens, r.source[n:]), Last: true, Value: "by value",
	})
}

// arrived checks every byte that decode has received.
func (r *room) arrived() {
	r.decode.t.Helper()
	wrong := 0
	r.decode.rows(r.target, func(at int, row []byte) {
		if !bytes.Equal(row, r.row(at)) {
			wrong++
		}
	})
	if wrong > 0 {
		r.decode.t.Errorf("room %d of %s: %d rows are wrong", r.number, r.decode.Instance, wrong)
	}
}

// transfer runs the room from start to finish, and checks that it completes with the right bytes.
func (r *room) transfer() {
	t := r.decode.t
	t.Helper()
	r.open()
	r.receive()
	r.half()
	r.last()
	for _, side := range []struct {
		*engineProcess
		engine.Handle
	}{{r.decode, r.received}, {r.prefill, r.sent}} {
		if end := side.ended(side.Handle); !end.complete {
			t.Fatalf("room %d of %s failed: %s", r.number, side.Instance, end.cause)
		}
	}
	r.arrived()
}
