package kv

import (
	"bytes"
	"strings"
	"testing"
)

func TestATraitRefusesOnlyUnlikeGivenAndUsedValuesOfASharedGroup(t *testing.T) {
	eps := Trait{"g", "eps", "1", "1"}
	for name, tc := range map[string]struct {
		decode []Trait
		want   string
	}{
		"equal":                      {[]Trait{eps}, ""},
		"none at all":                {nil, ""},
		"another group":              {[]Trait{{"h", "eps", "2", "2"}}, ""},
		"a default written out":      {[]Trait{{"g", "eps", "", "1"}}, ""},
		"what an engine has derived": {[]Trait{{"g", "eps", "1", "2"}, {"g", "padding", "", "8"}}, ""},
		"another value":              {[]Trait{{"g", "eps", "2", "2"}}, "eps differs: prefill has 1, decode 2"},
		"a missing one":              {[]Trait{{"g", "other", "", ""}}, "eps differs: prefill has 1, decode nothing"},
		"one more":                   {[]Trait{eps, {"g", "other", "2", "2"}}, "other differs: prefill has nothing, decode 2"},
	} {
		p, d := mustInstance(t, attentionOf(6, 4, 2)), mustInstance(t, attentionOf(6, 4, 2))
		p.Model.Traits, d.Model.Traits = []Trait{eps}, tc.decode
		rs := Match(p, d).Reasons()
		isNamed := len(rs) == 1 && strings.HasPrefix(rs[0].Text, tc.want) && strings.Contains(rs[0].Text, "KVFERRY_UNLIKE_MODELS=1")
		if tc.want == "" && len(rs) > 0 || tc.want != "" && !isNamed {
			t.Errorf("%s: got %v, want %q", name, rs, tc.want)
		}
		if !bytes.Equal(p.AppendCanonical(nil), d.AppendCanonical(nil)) {
			t.Errorf("%s: traits change the hash of a roster, which a node that ignores them also computes", name)
		}
	}
}

func TestNoRevisionMeansMain(t *testing.T) {
	for revisions, want := range map[[2]string]bool{{"", "main"}: true, {"main", ""}: true, {"main", "v2"}: false, {"v2", ""}: false} {
		p, d := mustInstance(t, attentionOf(6, 4, 2)), mustInstance(t, attentionOf(6, 4, 2))
		p.Model.Revision, d.Model.Revision = revisions[0], revisions[1]
		if got := Match(p, d).Compatible(); got != want {
			t.Errorf("%q: got compatible %t, want %t", revisions, got, want)
		}
	}
}
