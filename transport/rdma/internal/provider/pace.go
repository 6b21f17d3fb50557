package provider

import "time"

// Pace decides when bytes that move without an arrival are reported, by rdma.Receiving or rdma.Sending. A provider
// resets it to the zero value at each arrival, so a fast link causes no report.
type Pace struct{ since time.Time }

// Due notes that bytes move, and reports whether movingEvery has passed since the first of them or the last report.
func (p *Pace) Due() bool {
	first := p.since.IsZero()
	if !first && time.Since(p.since) < movingEvery {
		return false
	}
	p.since = time.Now()
	return !first
}
