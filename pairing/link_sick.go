package pairing

import "time"

// sickness is what a Link knows about providers whose sessions connect, but cannot carry writes; see rule G13.
type sickness struct {
	silences     map[string]int // by provider: its generations in a row that fell silent before they had lasted
	afterSilence bool           // no generation has lasted since one fell silent
}

// trial returns how long the generation must be up until it has lasted.
func (l *Link) trial() time.Duration {
	if l.afterSilence && !l.carried {
		return trialResets * l.c.Limits.RedialReset
	}
	return l.c.Limits.RedialReset
}

// lasted reports whether the generation has been up for longer than one that cannot carry its writes.
func (l *Link) lasted() bool { return l.phase == up && l.now.Sub(l.upSince) >= l.trial() }

func (l *Link) sick(provider string) bool { return l.silences[provider] >= sickAfter }

// noteSilence counts a generation that is about to end because its writes get no answer. If pings get none either, the whole
// network pauses, and another provider would do no better.
func (l *Link) noteSilence() {
	if !l.working() {
		return
	}
	if !l.lasted() {
		l.silences[l.provider]++
	}
	l.afterSilence = true
	if l.sick(l.provider) {
		l.lower("it connects, but its writes get no answer: check the network's MTU and error counters")
	}
}

// noteLasted forgets the silences before a generation that has lasted. A sick provider lasts too while nothing is written, so it
// must also have carried a long write.
func (l *Link) noteLasted() {
	if !l.lasted() {
		return
	}
	l.afterSilence = false
	if l.carried || !l.sick(l.provider) {
		delete(l.silences, l.provider)
	}
	if l.carried && l.provider == l.home {
		l.returnPause = 0
	}
}
