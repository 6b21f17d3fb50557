package verbs

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"kvferry/transport/rdma/verbs/control"
)

// pair holds the dialer's and the listener's rail of a stripe.
type pair struct{ from, to int }

// rankPairs returns the pairs of compatible rails that are up, the most promising first: those in one subnet, then those
// of one name, then those of one position. subnets holds the subnet of each of the dialer's rails.
func rankPairs(from, to []*control.Rail, subnets []netip.Prefix) ([]pair, error) {
	var pairs []pair
	why := errors.New("one side has no port that is up")
	for i, a := range from {
		for k, b := range to {
			if a.GetDown() != "" || b.GetDown() != "" {
				continue
			}
			if err := fit(a, b); err != nil {
				why = err
			} else {
				pairs = append(pairs, pair{i, k})
			}
		}
	}
	if len(pairs) == 0 {
		return nil, fmt.Errorf("verbs: no local RDMA port is compatible with any of the peer's: %w", why)
	}
	sameSubnet := func(x pair) bool {
		return subnets[x.from].Contains(netip.AddrFrom16([16]byte(to[x.to].GetGid())).Unmap())
	}
	sameName := func(x pair) bool { return from[x.from].GetName() == to[x.to].GetName() }
	fewer := min(len(from), len(to)) // the side with fewer rails reuses them
	slices.SortStableFunc(pairs, func(x, y pair) int {
		return cmp.Or(
			first(sameSubnet(x), sameSubnet(y)),
			first(sameName(x), sameName(y)),
			first(x.from == x.to, y.from == y.to),
			first(x.from%fewer == x.to%fewer, y.from%fewer == y.to%fewer),
		)
	})
	return pairs, nil
}

// partners returns enough of the pairs to give each of their rails a partner. It prefers earlier ones, and shares few rails.
func partners(pairs []pair) (chosen []pair) {
	var from, to uint64
	for _, shared := range []bool{false, true} {
		for _, x := range pairs {
			if a, b := has(from, x.from), has(to, x.to); !a && !b || shared && a != b {
				chosen, from, to = append(chosen, x), from|1<<x.from, to|1<<x.to
			}
		}
	}
	return chosen
}

// trial is what the dialer knows about a pair of rails.
type trial struct {
	ready    int  // stripes that a packet has crossed
	silent   int  // those of them whose latest proof is overdue
	trying   int  // stripes on their way there
	doubtful bool // the latest stripe has failed, or its proof is overdue
	lost     bool // a ready stripe was lost, and none has replaced it
	wished   bool // a write has asked for this pair
	due      time.Time
	pause    time.Duration
	settled  time.Time // when a stripe last became ready
}

// toOffer returns a pair for each stripe to offer now, at most room.
//
// Each rail of both sides needs a partner. It tries the most promising one, and all others if that disappoints, because
// trying them in turn would take seconds each. A pair is tried with one stripe, and gets queuePairs once that is ready.
func toOffer(ranked []pair, trials map[pair]*trial, queuePairs, room int, now time.Time) (offers []pair) {
	var working, hopeful, doubted [2]uint64 // sets of the dialer's and the listener's rails
	add := func(sets *[2]uint64, x pair) { sets[0], sets[1] = sets[0]|1<<x.from, sets[1]|1<<x.to }
	for _, x := range ranked {
		switch t := trials[x]; {
		case t.ready > t.silent:
			add(&working, x)
			add(&hopeful, x)
		case t.doubtful || t.silent > 0:
			add(&doubted, x)
		case t.trying > 0:
			add(&hopeful, x)
		}
	}
	for _, wanted := range []func(x pair) bool{
		func(x pair) bool { return trials[x].wished },
		func(x pair) bool { return has(doubted[0]&^working[0], x.from) || has(doubted[1]&^working[1], x.to) },
		func(x pair) bool { return !has(hopeful[0], x.from) && !has(hopeful[1], x.to) },
		func(x pair) bool { return !has(hopeful[0], x.from) || !has(hopeful[1], x.to) },
	} {
		for _, x := range ranked {
			if t := trials[x]; t.ready+t.trying == 0 && !now.Before(t.due) && wanted(x) && !slices.Contains(offers, x) {
				offers = append(offers, x)
				add(&hopeful, x)
			}
		}
	}
	// Further stripes leave room for one of each pair, unless there are too many pairs for that.
	further := room - len(offers)
	for _, x := range ranked {
		if t := trials[x]; t.ready+t.trying == 0 && len(ranked) < stripesMax/2 {
			further--
		}
	}
	for n := 1; n < queuePairs; n++ { // round by round, so that the limit trims all pairs evenly
		for _, x := range ranked {
			if t := trials[x]; t.ready > t.silent && t.ready+t.trying <= n && !now.Before(t.due) && further > 0 {
				offers, further = append(offers, x), further-1
			}
		}
	}
	return offers[:max(min(len(offers), room), 0)]
}

// backOff notes a failure, and schedules the next offer. chance lies between 0 and 1.
func (t *trial) backOff(now time.Time, chance float64) {
	t.doubtful = true
	if now.Before(t.due) {
		return // the pair's stripes often fail together
	}
	if t.pause == 0 || !t.settled.IsZero() && now.Sub(t.settled) > restoreMost {
		t.pause, t.settled = restoreFirst, time.Time{}
	}
	t.due = now.Add(time.Duration((0.5 + chance) * float64(t.pause)))
	t.pause = min(2*t.pause, restoreMost)
}
