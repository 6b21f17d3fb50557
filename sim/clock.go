package sim

import "time"

// epoch is the reading of all clocks when a run begins.
var epoch = time.Unix(1_000_000, 0)

// clock is the monotonic clock of a host. It drifts, and it jumps ahead as after a suspend.
type clock struct {
	ppm  int64         // drift in parts per million
	skip time.Duration // sum of its jumps
}

// read returns the clock's reading at a simulated time.
func (c *clock) read(now time.Duration) time.Time { return epoch.Add(c.since(now)) }

// since returns the reading as a duration since the epoch.
func (c *clock) since(now time.Duration) time.Duration {
	return now + time.Duration(int64(now)*c.ppm/1_000_000) + c.skip
}

// when returns the simulated time at which the clock reaches t, or now if it already has.
func (c *clock) when(now time.Duration, t time.Time) time.Duration {
	want := t.Sub(epoch)
	if c.since(now) >= want {
		return now
	}
	at := max(now, time.Duration(int64(want-c.skip)*1_000_000/(1_000_000+c.ppm)))
	for c.since(at) < want {
		at += max(time.Microsecond, (want-c.since(at))*9/10)
	}
	return at
}
