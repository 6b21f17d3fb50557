package shm

import (
	"runtime"

	"kvferry/transport/rdma"
)

// Each session maps the peer's pool afresh, so its first write to each page would fault. Those faults
// take longer than the copy. This file makes them fewer, and moves them to another core.

// prefault prepares a write of n bytes at offset. It reads one byte of each block that the session
// has not used yet, and returns the number of such blocks. A read fault maps a whole block, while a
// write fault maps only one page.
func (m *mapping) prefault(offset, n uint64) (faults int) {
	for block := offset / faultAroundBytes; block*faultAroundBytes < offset+n; block++ {
		if word, bit := &m.touched[block/64], uint64(1)<<(block%64); word.Load()&bit == 0 {
			word.Or(bit)
			runtime.KeepAlive(m.bytes[max(offset, block*faultAroundBytes)])
			faults++
		}
	}
	return faults
}

// prefaultIfMapped calls prefault unless m has been released, and reports whether it did.
func (m *mapping) prefaultIfMapped(offset, n uint64) bool {
	m.releasing.Lock()
	defer m.releasing.Unlock()
	if m.bytes != nil {
		m.prefault(offset, n)
	}
	return m.bytes != nil
}

// prefaultAhead prefaults a whole grant in the background, once its writes have caused faultsAlone
// faults. It handles one grant at a time.
func (c *copier) prefaultAhead(k *known) {
	if k.faults < faultsAlone || k.prefaulted || !c.prefaulting.CompareAndSwap(false, true) {
		return
	}
	k.prefaulted = true
	c.Running.Go(func() {
		defer c.prefaulting.Store(false)
		k.prefault(func() bool { return !c.leaving.Load() && c.out.holds(k.token) })
	})
}

// prefault prepares writes to all rows of the grant. It stops if wanted returns false, or if it
// reaches a region that has been unmapped.
func (k *known) prefault(wanted func() bool) {
	var runs []rdma.PairRun
	for _, r := range k.ranges {
		// RowsOf takes an rdma.Copy, so build one with the range as both source and target.
		runs = runs[:0]
		for _, run := range r.Runs {
			runs = append(runs, rdma.PairRun{Source: run.First, Target: run.First, Count: run.Count, SourceStep: run.Step, TargetStep: run.Step})
		}
		place := rdma.Place{Offset: r.Offset, UnitStride: r.UnitStride, Stride: r.Stride}
		rows := rdma.RowsOf(&rdma.Copy{Source: place, Target: place, Bytes: r.Bytes, Count: r.Count, Runs: runs})
		for m := k.target(r.Region); rows.Next(); {
			for done := uint64(0); done < rows.Bytes; done += chunkBytes {
				if !wanted() || !m.prefaultIfMapped(rows.Target+done, min(chunkBytes, rows.Bytes-done)) {
					return
				}
			}
		}
	}
}
