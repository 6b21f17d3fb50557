package modelname

import "testing"

func TestNamesMeanOneModelOnlyIfEqualOrOneIsTheShortForm(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"llama", "llama", true},
		{"org/llama", "org/llama", true},
		{"org/llama", "llama", true},
		{"/models/llama/", "llama", true},
		{"/hub/models--org--llama/snapshots/1", "llama", true},
		{"llama", "mistral", false},
		{"llama/v1", "mistral/v1", false},
		{"/ckpt/run-a/final", "/ckpt/run-b/final", false},
		{"/models/org/llama", "org/llama", false},
		{"/hub/models--org--llama/snapshots/1", "/hub/models--other--llama/snapshots/1", false},
		{"/hub/models--org--llama/snapshots/1", "1", false},
	} {
		if Same(c.a, c.b) != c.want || Same(c.b, c.a) != c.want {
			t.Errorf("%q and %q: got %v and %v in the two orders, want %v", c.a, c.b, Same(c.a, c.b), Same(c.b, c.a), c.want)
		}
	}
}
