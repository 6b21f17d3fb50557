package shm

import (
	"unsafe"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/memcopy"
)

type write struct {
	*rdma.Write
	bytes   uint64
	sources [][]byte // the memory of each copy's source
	slot    int      // of its copier

	// Guarded by provider.mu.
	begun bool // some bytes are copied; updated from the copied field after each turn
	ended bool // it has completed

	// The position of the next byte, owned by the copier.
	grant          *known
	at             int // index of the current copy
	rows           rdma.Rows
	from           []byte
	to             *mapping
	source, target uint64
	left           uint64 // bytes left in the current row; 0 at the end of the write
	copied         bool
}

// start moves to the first row. k must cover the whole write.
func (w *write) start(k *known) {
	w.grant = k
	w.at = -1
	w.next()
}

func (w *write) next() {
	for w.at < 0 || !w.rows.Next() {
		w.at++
		if w.at == len(w.Copies) {
			w.left = 0
			return
		}
		c := &w.Copies[w.at]
		w.rows = rdma.RowsOf(c)
		w.from, w.to = w.sources[w.at], w.grant.target(c.Target.Region)
	}
	w.source, w.target, w.left = w.rows.Source, w.rows.Target, w.rows.Bytes
}

// gather fills rows with the next chunk and returns its size. It splits only rows longer than a
// chunk.
func (w *write) gather(rows *[chunkRows]memcopy.Row) (n int, bytes uint64) {
	for n < chunkRows && w.left > 0 {
		take := w.left
		if room := chunkBytes - bytes; take > room {
			if n > 0 {
				break
			}
			take = room
		}
		rows[n] = memcopy.Row{
			Target: unsafe.Pointer(unsafe.SliceData(w.to.bytes[w.target:][:take])),
			Source: unsafe.Pointer(unsafe.SliceData(w.from[w.source:][:take])),
			Bytes:  take,
		}
		w.grant.faults += w.to.prefault(w.target, take)
		n++
		bytes += take
		w.source += take
		w.target += take
		w.left -= take
		if w.left == 0 {
			w.next()
		}
	}
	return n, bytes
}

// ahead returns the source of the next row, or nil at the end.
func (w *write) ahead() unsafe.Pointer {
	if w.left == 0 {
		return nil
	}
	return unsafe.Pointer(&w.from[w.source])
}
