package bench

import (
	"context"
	"os"
	"strconv"
	"strings"
	"time"
)

// takeTurns measures the subjects. It returns how many cores other processes and virtual
// machines used meanwhile, or 0 if that is unknown.
func (s *sender) takeTurns(ctx context.Context, subjects []*subject) (cores float64, err error) {
	before, knownBefore := busyTime()
	ours, err := s.timed(func() (uint64, error) { return 0, takeTurns(ctx, subjects, s.config.Rounds, s.config.Duration) })
	after, knownAfter := busyTime()
	if err != nil || !knownBefore || !knownAfter {
		return 0, err
	}
	return max(0, float64(after-before-ours.CPU)/float64(ours.Elapsed)), nil
}

// tick is the unit of /proc/stat (USER_HZ), which Linux never changes.
const tick = 10 * time.Millisecond

// busyTime returns the non-idle time of all cores, including time stolen by the hypervisor.
func busyTime() (time.Duration, bool) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, false
	}
	line, _, _ := strings.Cut(string(text), "\n")
	// The fields are: cpu user nice system idle iowait irq softirq steal guest guest_nice. The last
	// two are already included in user and nice.
	fields := strings.Fields(line)
	if len(fields) < 9 || fields[0] != "cpu" {
		return 0, false
	}
	sum := time.Duration(0)
	for i, f := range fields[1:9] {
		n, err := strconv.ParseUint(f, 10, 64)
		if err != nil {
			return 0, false
		}
		if i != 3 && i != 4 { // idle and iowait
			sum += time.Duration(n) * tick
		}
	}
	return sum, true
}
