package pairing

import "time"

// backoff schedules resends with a delay that doubles each time.
type backoff struct {
	at   time.Time // time of the next resend; zero if there is none
	wait time.Duration
}

// reset cancels the resend and restores the shortest delay.
func (b *backoff) reset() { *b = backoff{} }

// next schedules the next resend after 50% to 100% of the delay, so that two nodes do not
// resend in lockstep. jitter is a random number that picks the time; 0 always picks 50%.
func (b *backoff) next(now time.Time, least, most time.Duration, jitter uint64) {
	b.wait = min(max(2*b.wait, least), most)
	b.at = now.Add(spread(b.wait, jitter))
}

// spread returns a duration from d/2 to d, chosen by jitter.
func spread(d time.Duration, jitter uint64) time.Duration {
	half := d / 2
	return d - half + time.Duration(jitter%uint64(half+1))
}
