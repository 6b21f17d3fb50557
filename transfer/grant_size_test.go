package transfer

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/tests/support/extent"
)

// A grant of two million scattered pages is split into parts that fit a 256 KiB message,
// envelope included, with any valid limits. It lists each page once, not once per tensor.
func TestAGrantOfScatteredPagesFitsTheMessageLimit(t *testing.T) {
	extent.Slow(t)
	const pages, most = 2 << 20, 252 << 10
	for _, perPart := range []int{0, 1 << 13} {
		limits, err := Limits{GrantRuns: perPart}.Resolve()
		if err != nil {
			t.Fatal(err)
		}
		hash, largest, parts := make([]byte, 32), 0, 0
		for from := 0; from < pages; from += limits.GrantRuns {
			var runs []tableRun
			for n := from; n < min(pages, from+limits.GrantRuns); n++ {
				runs = append(runs, tableRun{kv.PoolID{}, 0, kv.Run{First: 1<<31 + uint32(n)*7919, Count: 1, Step: 1 << 31}})
			}
			g := &messages.Grant{Id: hash[:16], PrefillRoster: hash, DecodeRoster: hash, Digest: hash, Length: LengthMost, RemainingMs: 1 << 40, Parts: 1 << 12, Part: 1 << 12}
			writeRuns(g, runs)
			largest = max(largest, proto.Size(g))
			parts++
		}
		if largest > most || parts > limits.GrantParts {
			t.Errorf("%d parts of up to %d bytes, want at most %d of %d", parts, largest, limits.GrantParts, most)
		}
	}
	if _, err := (Limits{GrantRuns: 1<<13 + 1}).Resolve(); err == nil {
		t.Error("Resolve accepts a GrantRuns whose parts exceed the message limit")
	}
}

// The copies of a long grant must not queue behind each other, whatever its length.
func TestAnUnansweredGrantIsResentAtABoundedRate(t *testing.T) {
	limits, err := Limits{}.Resolve()
	if err != nil {
		t.Fatal(err)
	}
	for _, parts := range []int{1, partsPerPause, 324, limits.GrantParts} {
		box, start := newResender(&limits), time.Unix(0, 0)
		box.put(start, outKey{topic: topicGrant}, pace{most: pauseMost}, func(time.Time) []any { return make([]any, parts) })
		resent := 0
		for box.next().Sub(start) <= time.Minute {
			resent += len(box.resend(box.next()))
		}
		if most := partsPerPause*int(time.Minute/limits.ResendMost) + 3*parts; resent < parts || resent > most {
			t.Errorf("of %d parts, %d were resent in a minute, want all, and at most %d", parts, resent, most)
		}
	}
}

func TestALongGrantWaitsForThoseOfAllPairsWithinACap(t *testing.T) {
	limits, err := Limits{}.Resolve()
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		parts, pairs int
		want         time.Duration
	}{
		{1, 1, 200 * time.Millisecond},
		{1, 8, 200 * time.Millisecond},
		{1, 64, 600 * time.Millisecond},
		{13, 1, 200 * time.Millisecond},
		{13, 8, 800 * time.Millisecond},
		{13, 64, 2 * time.Second},
		{13, 4096, 2 * time.Second},
		{1024, 64, 6600 * time.Millisecond}, // as long as for one pair
	} {
		box, start := newResender(&limits), time.Unix(0, 0)
		box.roomParts = c.parts * c.pairs
		box.put(start, outKey{topic: topicGrant}, pace{most: pauseMost}, func(time.Time) []any { return make([]any, c.parts) })
		if got := box.next().Sub(start); got != c.want {
			t.Errorf("%d parts, %d pairs: got a pause of %v, want %v", c.parts, c.pairs, got, c.want)
		}
	}
}
