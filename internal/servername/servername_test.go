package servername

import "testing"

func TestOnlyVLLMsSuffixJoinsInstancesToAServer(t *testing.T) {
	for instance, want := range map[string]string{
		"a_dp0": "a", "a_dp12.decode": "a", "a_dp1_dp2": "a_dp1",
		"a": "a", "a1": "a1", "a.decode": "a.decode", "a_dp": "a_dp", "a_dp1b": "a_dp1b", "_dp1": "_dp1",
	} {
		if got := Of(instance); got != want {
			t.Errorf("%s: got %s, want %s", instance, got, want)
		}
	}
}
