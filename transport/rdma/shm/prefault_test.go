package shm

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/memcopy"
)

func TestANewSessionDoesNotFaultOnEachPageOfThePeersPool(t *testing.T) {
	const bytes = 16 << 20
	pool, file, err := newShared("pool", bytes, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	defer pool.release()
	clear(pool.bytes)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	faults := func(use func(*mapping)) int {
		m, err := openShared(int(file.Fd()), bytes, unix.PROT_READ|unix.PROT_WRITE)
		if err != nil {
			t.Fatal(err)
		}
		defer m.release()
		var before, after unix.Rusage
		_ = unix.Getrusage(unix.RUSAGE_THREAD, &before)
		use(m)
		_ = unix.Getrusage(unix.RUSAGE_THREAD, &after)
		return int(after.Minflt - before.Minflt)
	}
	pages := bytes / os.Getpagesize()
	if faults(func(m *mapping) { copy(pool.bytes, m.bytes) }) > pages/4 {
		t.Skip("this kernel does not map the pages around a read")
	}
	got := faults(func(m *mapping) {
		all := rdma.Copy{Bytes: bytes, Count: [2]uint32{1, 1}, Runs: []rdma.PairRun{{Count: 1}}}
		w := &write{Write: &rdma.Write{Copies: []rdma.Copy{all}}, sources: [][]byte{pool.bytes}}
		var rows [chunkRows]memcopy.Row
		for w.start(&known{ids: []rdma.RegionID{0}, regions: []*mapping{m}}); w.left > 0; {
			n, _ := w.gather(&rows)
			memcopy.Rows(rows[:n], nil, false)
		}
	})
	if got > pages/2 {
		t.Errorf("got %d faults for %d pages, want at most half as many", got, pages)
	}
}
