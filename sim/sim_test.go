package sim

import (
	"context"
	"flag"
	"testing"

	"kvferry/tests/support/extent"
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

// A grant overtakes the decider's Dropped, so its rank hears only Quiet. One seed in about 100,000 has that race.
func TestARankEndsThatHearsNoCauseFromADeciderWithoutARoom(t *testing.T) {
	if r := Run(179940394356877, Options{}); r.Failed != nil {
		t.Error(r.Failed)
	}
}

// Beside a stalled replica, the healthy replica's grant is lost twice. No other request waits for its pages.
func TestALateGrantCostsNoRequestWhileNoneWaits(t *testing.T) {
	if r := Run(179950926254089, Options{}); r.Failed != nil {
		t.Error(r.Failed)
	}
}

// Two requests have one number. The node refuses the first one's room, because the second one's watch holds the number by then.
func TestAWatcherGetsTheRoomThatAnotherRequestWasRefused(t *testing.T) {
	if r := Run(179957312808789, Options{}); r.Failed != nil {
		t.Error(r.Failed)
	}
}

// Most runs have naming engines, and a third have what every GPU has.
func TestRunsResembleRealDeployments(t *testing.T) {
	const runs = 5000
	var naming, gpus int
	for seed := range uint64(runs) {
		p := draw(newRand(seed))
		if p.naming {
			naming++
		}
		if p.rings.both() && p.verifies {
			gpus++
		}
	}
	t.Logf("of %d runs, %d have naming engines, and %d have rings on both sides and verify", runs, naming, gpus)
	if 4*naming < 3*runs || 3*gpus < runs {
		t.Error("want three quarters and one third")
	}
}

// Nearly all requests of naming engines are concurrent, or come after prefill's answer.
func TestRequestsResembleThoseOfEngines(t *testing.T) {
	extent.Rare(t, "runs many seeds")
	var all Coverage
	Many(t.Context(), 1, 200, Options{}, func(r Result) bool {
		all.Add(&r.Covered)
		return true
	})
	concurrent, opened, plain := all.counters[coverConcurrent], all.counters[coverOpened], all.counters[coverPlain]
	t.Logf("%d receivers are concurrent, %d opened, and %d neither", concurrent, opened, plain)
	if sum := concurrent + opened + plain; 10*plain > sum || 10*opened < sum || 2*concurrent < sum {
		t.Error("want at least half, at least a tenth, and at most a tenth")
	}
}

var replay = flag.Uint64("replay", 0, "print the trace of this seed")

func TestReplay(t *testing.T) {
	if *replay == 0 {
		extent.Skip(t, "no seed: -replay N")
	}
	r := Run(*replay, Options{Story: func(l Line) { t.Logf("%9.3f ms %-12s %-4s %-6s %s", l.Ms, l.Who, l.Peer, l.Room, l.What) }})
	t.Log(r.Failed)
}

// A seed always gives the same run, with or without a trace.
func TestSameSeedSameRun(t *testing.T) {
	extent.Slow(t)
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
	extent.Slow(t)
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
