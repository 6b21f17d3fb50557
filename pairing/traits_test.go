package pairing

import (
	"slices"
	"strings"
	"testing"

	"kvferry/messages"
)

func TestAGroupOfTraitsThatPassesALimitIsDroppedAlone(t *testing.T) {
	long := strings.Repeat("x", maxName)
	for name, bad := range map[string][]*messages.Trait{
		"too many":           slices.Repeat([]*messages.Trait{{Group: "bad", Name: "n"}}, maxTraits),
		"a long value":       {{Group: "bad", Name: "n"}, {Group: "bad", Name: "m", Used: long + "x"}},
		"no name":            {{Group: "bad"}},
		"larger than a part": slices.Repeat([]*messages.Trait{{Group: "bad", Name: long, Given: long, Used: long}}, maxTraits-2),
	} {
		first, last := &messages.Trait{Group: "first", Name: "n"}, &messages.Trait{Group: "last", Name: "n"}
		w := &messages.EngineDescription{Traits: slices.Concat([]*messages.Trait{first}, bad, []*messages.Trait{last})}
		dropped := FitTraits(w)
		if !slices.Equal(dropped, []string{"bad"}) || !slices.Equal(w.Traits, []*messages.Trait{first, last}) {
			t.Errorf("%s: dropped %v and kept %d traits, want only the group bad dropped", name, dropped, len(w.Traits))
		}
	}
}
