//go:build linux && !kvferry_portable

package clusterbench

import (
	"errors"
	"math"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"kvferry/cmd/lab/agent"
)

func TestLogsAreCountedAcrossWrites(t *testing.T) {
	const log = `{"level":"info","msg":"link up"}
{"level":"info","msg":"link down"}
{"level":"warn","msg":"link lost"}
{"level":"error","msg":"node failed","error":"\"msg\":\"link lost\""}
panic: first
second
`
	for restarting, want := range map[bool]int64{false: 2, true: 1} {
		r := logReader{counts: &logCounts{}}
		r.counts.restarting.Store(restarting)
		for _, b := range []byte(log) {
			r.Write([]byte{b})
		}
		if lost, warnings := r.counts.linksLost.Load(), r.counts.warnings.Load(); lost != want || warnings != 2 {
			t.Errorf("got %d links lost and %d warnings, want %d and 2", lost, warnings, want)
		}
		if got := r.explain(errors.New("exit")).Error(); got != "exit: panic: first" {
			t.Errorf("got %q", got)
		}
	}
}

func TestMemoryExcludesPools(t *testing.T) {
	const size = 64 << 20
	for flags, want := range map[int]float64{unix.MAP_PRIVATE: size, unix.MAP_SHARED: 0} {
		before, beforeErr := usageOf(os.Getpid())
		memory, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, flags|unix.MAP_ANONYMOUS|unix.MAP_POPULATE)
		if err != nil {
			t.Fatal(err)
		}
		after, afterErr := usageOf(os.Getpid())
		err = errors.Join(beforeErr, afterErr, unix.Munmap(memory))
		if got := float64(after.memory) - float64(before.memory); err != nil || math.Abs(got-want) > size/4 {
			t.Errorf("a mapping with the flags %#x: got %.0f more bytes and %v, want about %.0f", flags, got, err, want)
		}
	}
}

func TestUsageAgreesWithTheProcessItself(t *testing.T) {
	least := agent.CPUTime()
	before, err := usageOf(os.Getpid())
	if most := agent.CPUTime(); err != nil || before.cpu < least || before.cpu > most {
		t.Fatalf("got %v and %v, want %v to %v", before.cpu, err, least, most)
	}
	f, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if got, _ := descriptorsOf(os.Getpid()); got != before.descriptors+1 {
		t.Errorf("got %d descriptors, want %d", got, before.descriptors+1)
	}
}
