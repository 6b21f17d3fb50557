package sim

import (
	"context"
	"flag"
	"testing"
)

var (
	seeds = flag.Uint64("seeds", 300, "the number of seeds")
	base  = flag.Uint64("base", 1, "the first seed")
)

func TestSeedsBreakNoRule(t *testing.T) {
	var events, rooms, complete int
	failed := 0
	Many(t.Context(), *base, *seeds, Options{}, func(r Result) bool {
		events, rooms, complete = events+r.Events, rooms+r.Rooms, complete+r.Complete
		if r.Failed != nil {
			failed++
			if failed < 30 {
				t.Errorf("seed %d: %v", r.Seed, r.Failed)
			}
		}
		return true
	})
	t.Logf("%d events, %d attempts, %d complete, %d failed", events, rooms, complete, failed)
}

// In these runs a stuck NIC keeps three slots of a ring open, one after another, under the same write.
func TestAStuckNICMayUseUpTheAttemptsOfAWrite(t *testing.T) {
	for _, seed := range []uint64{319622, 504138} {
		Many(t.Context(), seed, 1, Options{}, func(r Result) bool {
			if r.Failed != nil {
				t.Errorf("seed %d: %v", r.Seed, r.Failed)
			}
			return true
		})
	}
}

// A mistaken chunk may name its pages as if they held later tokens. If a second mistake omitted the correct
// pages for those tokens, the page table would look consistent, and no node could detect either mistake.
func TestACallersSecondMistakeDoesNotHideShiftedPages(t *testing.T) {
	if r := Run(407272, Options{}); r.Failed != nil {
		t.Error(r.Failed)
	}
}

// Random loss goes on while the cluster is at rest. In this run it makes a pinned link suspect.
func TestRandomLossExplainsAnOutageAtRest(t *testing.T) {
	if r := Run(758372, Options{}); r.Failed != nil {
		t.Error(r.Failed)
	}
}

// No message is lost in this run, but five readiness reports in a row are overtaken, so prefill pairs after its limit.
func TestOvertakenMessagesExplainALateNotice(t *testing.T) {
	if r := Run(35968838451177, Options{}); r.Failed != nil {
		t.Error(r.Failed)
	}
}

var replay = flag.Uint64("replay", 0, "print the trace of this seed")

func TestReplay(t *testing.T) {
	if *replay == 0 {
		t.Skip("no seed: -replay N")
	}
	r := Run(*replay, Options{Story: func(l Line) { t.Logf("%9.3f ms %-12s %-4s %-6s %s", l.Ms, l.Who, l.Peer, l.Room, l.What) }})
	t.Log(r.Failed)
}

// A seed always gives the same run, with or without a trace.
func TestSameSeedSameRun(t *testing.T) {
	for s := uint64(1); s <= 60; s++ {
		var lines [2][]Line
		var runs [2]Result
		for i := range runs {
			runs[i] = Run(s, Options{Story: func(l Line) { lines[i] = append(lines[i], l) }})
		}
		if runs[0].Digest != runs[1].Digest || runs[0].Events != runs[1].Events {
			t.Errorf("seed %d: digests %x and %x, %d and %d events", s, runs[0].Digest, runs[1].Digest, runs[0].Events, runs[1].Events)
		}
		for k := range min(len(lines[0]), len(lines[1])) {
			if lines[0][k] != lines[1][k] {
				t.Fatalf("seed %d: line %d is %+v, and then %+v", s, k, lines[0][k], lines[1][k])
			}
		}
		if r := Run(s, Options{}); r.Digest != runs[0].Digest {
			t.Errorf("seed %d: the run differs without a trace", s)
		}
	}
}

// After an interruption the digest covers exactly the runs that were reported.
func TestDigestOfInterruptedManyCoversReportedRuns(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	reported := uint64(0)
	got := Many(ctx, 1, 1000, Options{}, func(Result) bool {
		if reported++; reported == 20 {
			cancel()
		}
		return true
	})
	if want := Many(t.Context(), 1, reported, Options{}, func(Result) bool { return true }); reported != 20 || got != want {
		t.Errorf("got %d runs with digest %x, want 20 runs with digest %x", reported, got, want)
	}
}

// BenchmarkRuns measures a run on one processor.
func BenchmarkRuns(b *testing.B) {
	b.ReportAllocs()
	for i := range b.N {
		if r := Run(uint64(i+1), Options{}); r.Failed != nil {
			b.Fatal(r.Seed, r.Failed)
		}
	}
}
