package clusterbench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// usage is what the kernel reports about a process. Reading it does not wake the process.
type usage struct {
	at          time.Time
	cpu         time.Duration
	memory      uint64 // resident bytes, with the program's code and without shared memory, which holds the pools
	descriptors int
}

func usageOf(pid int) (usage, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return usage{}, err
	}
	var cpu unix.Timespec
	cpuErr := unix.ClockGettime(int32(^pid<<3|2), &cpu) // the ID that clock_getcpuclockid(3) returns
	status, statusErr := proc.NewStatus()
	n, err := proc.FileDescriptorsLen()
	return usage{time.Now(), time.Duration(cpu.Nano()), status.RssAnon + status.RssFile, n}, errors.Join(cpuErr, statusErr, err)
}

func descriptorsOf(pid int) (int, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	return proc.FileDescriptorsLen()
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
