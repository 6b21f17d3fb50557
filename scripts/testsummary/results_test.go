package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestEachSlowTestHasOneTurnWithEachMode(t *testing.T) {
	for _, count := range []int{turns, 11} {
		var results []result
		for i := range 2 * count { // a test is listed once for each shortened subtest
			results = append(results, result{shortened, id{fmt.Sprintf("p%d", i%count), fmt.Sprintf("Test%dX", i%count)}, ""})
		}
		for mode := range turns {
			all := ""
			for turn := mode; turn < turns*turns; turn += turns {
				arguments, err := leftOut(results, fmt.Sprint(turn))
				if err != nil {
					t.Fatal(err)
				}
				all += arguments + " "
			}
			for _, r := range results {
				if strings.Count(all, r.test) != 1 || strings.Count(all, " "+r.suite+" ") != 1 {
					t.Errorf("mode %d: want %s once in %s", mode, r.id, all)
				}
			}
		}
		if _, err := leftOut(results, "next"); err == nil || !strings.Contains(err.Error(), turnVariable) {
			t.Errorf("got the error %v, want one that names %s", err, turnVariable)
		}
	}
}
