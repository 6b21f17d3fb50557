package transfer

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

var (
	allBounds     = flag.Bool("all", false, "TestAllInterleavings explores its larger bounds too, which takes two minutes on two idle cores")
	mostSnapshots = flag.Int("snapshots", 0, "maximum number of snapshots in each search; 0 keeps each bound's default")
)

// setup describes a room to explore.
type setup struct {
	name string
	setting
	chunks []uint64 // the end token of each chunk
}

var setups = []setup{
	{"one pair", setting{prefillTP: 1, prefillPP: 1, decodeTP: 1, decodePP: 1, length: 8}, []uint64{4, 8}},
	{"two writers", setting{prefillTP: 2, prefillPP: 1, decodeTP: 1, decodePP: 1, length: 4}, []uint64{4}},
	{"two receivers", setting{prefillTP: 1, prefillPP: 1, decodeTP: 2, decodePP: 1, length: 4}, []uint64{4}},
	{"one excused", setting{prefillTP: 2, prefillPP: 1, decodeTP: 1, decodePP: 1, length: 4, prefix: map[string]uint64{"d0": 4}}, []uint64{4}},
}

// bound limits the faults and the size of one search.
type bound struct {
	faults []fault
	prompt bool // local events are handled before all others
	most   int  // maximum number of snapshots
}

// boundsOf returns the bounds to search. The first bound has no fault and handles local
// events in any order. Each other default bound has one fault and handles local events
// first. The flag -all adds two kinds of bounds: one fault with local events in any order,
// and two faults with local events first.
func boundsOf() (all []bound) {
	one, two := 6_000_000, 150_000
	if !*allBounds {
		one = 20_000
	}
	if *mostSnapshots > 0 {
		one, two = *mostSnapshots, *mostSnapshots
	}
	all = append(all, bound{most: one})
	for a := range faultKinds {
		all = append(all, bound{[]fault{a}, true, one})
	}
	if !*allBounds {
		return all
	}
	for a := range faultKinds {
		all = append(all, bound{[]fault{a}, false, one})
		for b := a; b < faultKinds; b++ {
			all = append(all, bound{[]fault{a, b}, true, two})
		}
	}
	return all
}

// recoverable reports whether the room must complete despite the bound's faults.
func (b bound) recoverable() bool {
	for _, f := range b.faults {
		if f != loseMessage && f != breakSession && f != loseAnswer && f != loseArrival {
			return false
		}
	}
	return true
}

func (b bound) String() string {
	var names []string
	for _, f := range b.faults {
		names = append(names, faultNames[f])
	}
	if len(names) == 0 {
		return "no fault"
	}
	s := strings.Join(names, " + ")
	if !b.prompt {
		s += ", local events in any order"
	}
	return s
}

// TestAllInterleavings visits the states that two or three engines can reach, in any order
// of events, with up to two faults. Each search stops at its bound's snapshot limit.
//
// Every state must satisfy the rules on pages and outcomes, and the room must be able to end from it. A failure
// prints the shortest sequence that causes it. Without -all the test uses at most one fault and smaller bounds.
//
// It does not cover more than three engines, late or changing pairings, suspect links, grants split over several
// messages, chunks submitted layer by layer, grants that a fence cannot close, retries, crashed actors, or
// reordered messages and writes.
func TestAllInterleavings(t *testing.T) {
	extent.Slow(t)
	for _, tr := range setups {
		for _, closes := range []bool{true, false} {
			name := tr.name + ", revoke closes the grant"
			if !closes {
				name = tr.name + ", revoke leaves the grant open"
			}
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				explore(t, name, newFixture(t, tr), closes)
			})
		}
	}
}

func explore(t *testing.T, name string, c *fixture, closes bool) {
	var v search
	total, began := 0, time.Now()
	for _, b := range boundsOf() {
		var left faults
		for _, f := range b.faults {
			left[f]++
		}
		v.begin(&explorer{fixture: c, closes: closes, prompt: b.prompt, recoverable: b.recoverable()})
		if bad := v.run(v.first(left), b.most); bad != "" {
			t.Fatalf("broken in %s, %s: %s", name, b, bad)
		}
		size := fmt.Sprint(len(v.snapshots))
		if v.cut {
			size = "stopped at the limit after " + size
		}
		total += len(v.snapshots)
		t.Logf("%s, %s: %s snapshots", name, b, size)
	}
	t.Logf("%s: %d snapshots in %v; the machines were in %d states and made %d steps", name, total, time.Since(began).Round(time.Millisecond), len(c.states), len(c.steps))
}
