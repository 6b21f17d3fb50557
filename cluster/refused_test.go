package cluster

import (
	"slices"
	"testing"
	"time"
)

// A seed that is busy or stops closes a connection too.
func TestOnlyAnUnreadableAnswerOrTwoClosedConnectionsProveARefusal(t *testing.T) {
	for name, c := range map[string]struct {
		results []joinResult
		apart   time.Duration
		want    bool
	}{
		"unreadable":          {[]joinResult{unreadable}, time.Second, true},
		"closed once":         {[]joinResult{hungUp}, time.Second, false},
		"closed twice":        {[]joinResult{hungUp, hungUp}, time.Second, true},
		"closed now and then": {[]joinResult{hungUp, hungUp}, time.Hour, false},
		"joined in between":   {[]joinResult{hungUp, notRefused, hungUp}, time.Second, false},
		"gone since":          {[]joinResult{unreadable, notRefused}, time.Second, false},
	} {
		r, now, got := refusals{}, time.Unix(0, 0), false
		for _, result := range c.results {
			now = now.Add(c.apart)
			got = r.note(now, time.Minute, "seed", result)
		}
		if got != c.want || slices.Contains(r.sure(now), "seed") != c.want || len(r.sure(now.Add(time.Minute))) > 0 {
			t.Errorf("%s: got %t and %v, want %t for a minute", name, got, r.sure(now), c.want)
		}
	}
}

func TestAKeyOfAnotherLengthIsRefused(t *testing.T) {
	if _, err := Keyring(t.Context(), make([]byte, 20), "", nil); err == nil || err.Error() != "gossip key: got 20 bytes, want 16, 24 or 32" {
		t.Errorf("got %v", err)
	}
}
