package clusterbench

import (
	"errors"
	"os"
	"testing"

	"kvferry/internal/lab/agent"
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
	if got := residentBytes("VmRSS:\t 7 kB\nRssAnon:\t 1 kB\nRssFile:\t 2 kB\nRssShmem:\t 4 kB\n"); got != 3<<10 {
		t.Errorf("got %d bytes, want 3 KiB", got)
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
