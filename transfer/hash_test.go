package transfer

import "testing"

func TestADifferenceOfHashesNamesItsParts(t *testing.T) {
	const base = "kvf1" + "tttt" + "wwww" + "aaaa" + "ssss" + "mmmm" + "whole"
	for _, c := range []struct{ a, b, want string }{
		{base, "kvf1TtttwwwwaaaassssmmmmWHOLE", "the tokens differ between p and d"},
		{base, "kvf1ttttWwwwaaaassssmmmmWHOLE", "the weights differ: weights 77777777 at p, 57777777 at d"},
		{base, "kvf1ttttwwwwaaaAssssmmmmWHOLE", "the adapters differ between p and d"},
		{base, "kvf1ttttwwwwaaaaSsssmmmMWHOLE", "the cache salts and the media differ between p and d"},
		{base, "kvf1ttttwwwwaaaassssmmmmWHOLE", "the prompts differ: hash 77686f6c65 at p, 57484f4c45 at d"},
		{base, "kvf1short", "the versions of KVFerry's plugin differ, or the kinds of hash, between p and d"},
		{"a", "b", "the prompts differ: hash 61 at p, 62 at d"},
		{"a", "", "the prompts differ: hash 61 at p,  at d"},
	} {
		if got := hashDifference(c.a, "p", c.b, "d"); got != c.want {
			t.Errorf("%q and %q: got %q, want %q", c.a, c.b, got, c.want)
		}
	}
}
