package observe

import (
	"fmt"
	"testing"

	"kvferry/actors/observe/status"
)

func TestTheFirstReasonOfAPairExplainsItsState(t *testing.T) {
	for _, tc := range []struct{ before, mark, want string }{
		{"mismatched", status.Lost, "lost [new old]"},
		{"waiting", status.Silent, "silent [new old]"},
		{"mismatched", status.Silent, "mismatched [old new]"},
		{status.Lost, status.Lost, "lost [old new]"},
	} {
		node := status.Node{Pairs: []status.Pair{{Prefill: "p", State: tc.before, Why: []string{"old"}}}}
		markPairs(&node, "p", tc.mark, "new")
		if got := fmt.Sprint(node.Pairs[0].State, " ", node.Pairs[0].Why); got != tc.want {
			t.Errorf("%s, then %s: got %s, want %s", tc.before, tc.mark, got, tc.want)
		}
	}
}
