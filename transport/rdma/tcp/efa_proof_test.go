package tcp

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/transport/reads"
)

// lagging fails its proofs until some time.
type lagging struct {
	reads.Peer
	until  time.Time
	err    error
	proofs int
}

func (l *lagging) Prove(context.Context) error {
	l.proofs++
	if time.Now().Before(l.until) {
		return l.err
	}
	return nil
}

func TestOnlyAProofThatFailsWithAStatusIsRepeated(t *testing.T) {
	status := fmt.Errorf("a read %w 14", reads.ErrStatus)
	for name, c := range map[string]struct {
		lag        time.Duration
		err        error
		passes     bool
		proofsMost int
	}{
		"at once":       {0, status, true, 1},
		"a new handle":  {20 * time.Millisecond, status, true, 2},
		"a slow handle": {700 * time.Millisecond, status, true, 6},
		"a broken card": {time.Hour, status, false, 7},
		"a stuck read":  {time.Millisecond, errors.Join(status, reads.ErrStuck), false, 1},
		"a wrong token": {time.Millisecond, errors.New("another token"), false, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), proofMost)
			defer cancel()
			cards := &lagging{until: time.Now().Add(c.lag), err: c.err}
			err := insist(ctx, cards)
			if (err == nil) != c.passes || err != nil && !errors.Is(err, c.err) || cards.proofs > c.proofsMost || ctx.Err() != nil {
				t.Errorf("%s: got error %v after %d proofs, want %+v within its time", name, err, cards.proofs, c)
			}
		})
	}
}
