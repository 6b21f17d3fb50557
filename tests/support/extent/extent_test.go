package extent

import (
	"cmp"
	"flag"
	"fmt"
	"testing"
)

// named is a test that only records a skip.
type named struct {
	testing.TB
	name    string
	skipped bool
}

func (n *named) Name() string { return n.name }
func (n *named) Skip(...any)  { n.skipped = true }

func TestEachCommandRunsItsShare(t *testing.T) {
	if RaceDetector {
		Skip(t, "the shares are smaller under the race detector")
	}
	defer flag.Set("test.short", fmt.Sprint(testing.Short()))
	const cases = 100
	filters := []func(testing.TB){Slow, Few, func(t testing.TB) { Long(t, "") }, func(t testing.TB) { Rare(t, "") }, func(t testing.TB) { OneIn(t, 3) }}
	for _, c := range []struct{ short, all, turn, want string }{
		{"true", "", "", "[none some none none some]"},
		{"true", "", "7", "[all all some some some]"},
		{"false", "", "", "[all all all none some]"},
		{"false", "1", "", "[all all all all all]"},
	} {
		_ = flag.Set("test.short", c.short)
		t.Setenv(allVariable, c.all)
		t.Setenv(turnVariable, c.turn)
		var got []string
		for _, filter := range filters {
			run := 0
			for i := range cases {
				test := &named{TB: t, name: fmt.Sprint("Test/", i)}
				filter(test)
				if !test.skipped {
					run++
				}
			}
			got = append(got, cmp.Or(map[int]string{0: "none", cases: "all"}[run], "some"))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
