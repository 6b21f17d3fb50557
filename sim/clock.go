package sim

import "time"

// epoch is where every clock begins.
var epoch = time.Unix(1_000_000, 0)

// clock is that of a host, which only goes forward, as a monotonic one does: at a rate of
// its own, and with jumps when the host was suspended.
type clock struct {
	ppm  int64         // faster than the simulation, in millionths
	skip time.Duration // jumps so far
}

// read is what it shows at a time of the simulation.
func (c *clock) read(now time.Duration) time.Time { return epoch.Add(c.since(now)) }

// since is how long it has gone from the epoch on, by itself.
func (c *clock) since(now time.Duration) time.Duration {
	return now + time.Duration(int64(now)*c.ppm/1_000_000) + c.skip
}

// when is the first time of the simulation, not before now, at which it shows t.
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
