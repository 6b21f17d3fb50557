package agent

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/internal/report"
)

// Measurement is the result of one Load.
type Measurement struct {
	Completed int // rooms or requests
	PerS      float64
	P50, P99  time.Duration
	CPU       time.Duration     // used by this process
	Next      uint64            // the first unused room number
	Messages  map[string]uint64 // counts by "kind of receiving actor <- message type"
}

// sample is one completed room or request.
type sample struct {
	end  time.Time
	took time.Duration
}

// steadySamples is the fewest samples from which a steady-state rate is computed. With fewer,
// a single sample would change the rate by more than 1 %.
const steadySamples = 100

// summarize computes the rate and the latencies over the last four fifths of d, which excludes
// the ramp-up. If that period has too few samples, it uses all samples.
func summarize(samples []sample, began time.Time, d time.Duration) Measurement {
	var took []time.Duration
	for _, s := range samples {
		if at := s.end.Sub(began); at > d/5 && at <= d {
			took = append(took, s.took)
		}
	}
	span := d - d/5
	if len(took) < steadySamples {
		took, span = nil, 0
		for _, s := range samples {
			took, span = append(took, s.took), max(span, s.end.Sub(began))
		}
	}
	slices.Sort(took)
	return Measurement{
		Completed: len(samples), PerS: report.Ratio(float64(len(took)), span.Seconds()),
		P50: report.Percentile(took, 50), P99: report.Percentile(took, 99),
	}
}

// CPUTime returns the user and system time that this process has used.
func CPUTime() time.Duration { return readClock(unix.CLOCK_PROCESS_CPUTIME_ID) }

// Monotonic reads the host's monotonic clock. Unlike the monotonic readings of package time,
// its values can be compared between processes.
func Monotonic() time.Duration { return readClock(unix.CLOCK_MONOTONIC) }

func readClock(id int32) time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(id, &t); err != nil {
		panic(fmt.Sprintf("clock %d: %v", id, err)) // every Linux kernel has both clocks
	}
	return time.Duration(t.Nano())
}

// startProfile starts a CPU profile. stop writes it to prefix.pprof, and writes all allocations
// since the start of the process to prefix-allocs.pprof.
func startProfile(prefix string) (stop func() error, err error) {
	var cpu, allocs bytes.Buffer
	stop = func() error {
		pprof.StopCPUProfile()
		return errors.Join(
			pprof.Lookup("allocs").WriteTo(&allocs, 0),
			os.WriteFile(prefix+".pprof", cpu.Bytes(), 0o666),
			os.WriteFile(prefix+"-allocs.pprof", allocs.Bytes(), 0o666),
		)
	}
	return stop, pprof.StartCPUProfile(&cpu)
}
