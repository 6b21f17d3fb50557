package clusterbench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// usage is what the kernel reports about a process. Reading it does not wake the process.
type usage struct {
	at          time.Time
	cpu         time.Duration
	memory      uint64 // bytes
	descriptors int
}

func usageOf(pid int) (usage, error) {
	var cpu unix.Timespec
	cpuErr := unix.ClockGettime(int32(^pid<<3|2), &cpu) // the ID that clock_getcpuclockid(3) returns
	status, statusErr := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	n, err := descriptorsOf(pid)
	return usage{time.Now(), time.Duration(cpu.Nano()), residentBytes(string(status)), n}, errors.Join(cpuErr, statusErr, err)
}

// residentBytes returns the resident memory in a /proc/PID/status. It includes the program's code, and
// excludes shared memory, which holds the pools.
func residentBytes(status string) (bytes uint64) {
	for line := range strings.Lines(status) {
		var key string
		var kib uint64
		if _, err := fmt.Sscan(line, &key, &kib); err == nil && (key == "RssAnon:" || key == "RssFile:") {
			bytes += kib << 10
		}
	}
	return bytes
}

func descriptorsOf(pid int) (int, error) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	// Since Linux 6.2, the directory's size is the number of descriptors. Stat is far cheaper than ReadDir.
	if info, err := os.Stat(dir); err == nil && info.Size() > 0 {
		return int(info.Size()), nil
	}
	all, err := os.ReadDir(dir)
	return len(all), err
}

// samplePeaks updates the peak descriptors of members until ctx ends.
func samplePeaks(ctx context.Context, members ...*member) {
	for ok := true; ok; ok = sleep(ctx, sampleEvery) == nil {
		for _, m := range members {
			n, _ := descriptorsOf(m.PID) // if the node has died, cluster.usages returns the error
			m.peak = max(m.peak, n)
		}
	}
}

// usages waits for d, and returns the usage of each member.
func (c *cluster) usages(ctx context.Context, d time.Duration) (all []usage, err error) {
	period, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	samplePeaks(period, c.members...)
	for _, m := range c.members {
		u, err := usageOf(m.PID)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.name, errors.Join(err, m.Close(0)))
		}
		all = append(all, u)
	}
	return all, context.Cause(ctx)
}

func (c *cluster) measureIdle(ctx context.Context, row *Row) error {
	before, err := c.usages(ctx, c.Settle)
	if err != nil {
		return err
	}
	after, err := c.usages(ctx, c.Idle)
	for i, u := range after {
		row.StartCPUS.add(before[i].cpu.Seconds(), c.Nodes)
		row.CPUPercent.add(100*float64(u.cpu-before[i].cpu)/float64(u.at.Sub(before[i].at)), c.Nodes)
		row.MemoryMB.add(float64(u.memory)/1e6, c.Nodes)
		row.Descriptors.add(float64(u.descriptors), c.Nodes)
		row.PeakDescriptors = max(row.PeakDescriptors, c.members[i].peak, u.descriptors)
	}
	return err
}
