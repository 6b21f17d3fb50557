package paths

import (
	"strings"
	"testing"

	"kvferry/messages"
)

func TestThePathIsTheFastestThatBothEnginesAllow(t *testing.T) {
	verbs := []*messages.RegionKey{{Provider: "verbs"}}
	all := []*messages.RegionKey{{Provider: "verbs"}, {Provider: "tcp"}}
	mapped, ringless := Memory{{Keys: all}}, Memory{{Keys: verbs, Device: true}}
	exported := Memory{{Keys: verbs, Device: true}, {Keys: all, SlotBytes: 16}}
	refused := Memory{{}, {Keys: all, SlotBytes: 16, Indirect: "no"}}
	for _, c := range []struct {
		source, target Memory
		provider, want string
	}{
		{mapped, mapped, "tcp", "mapped "},
		{ringless, mapped, "verbs", "direct "},
		{exported, exported, "verbs", "direct "},
		{mapped, exported, "verbs", "direct "},
		{exported, ringless, "verbs", "direct "},
		{exported, mapped, "tcp", "ring the provider tcp does not reach device memory"},
		{refused, exported, "verbs", "ring prefill: no"},
		{mapped, refused, "verbs", "ring decode: no"},
		{refused, refused, "verbs", "ring no"},
		{exported, Memory{{Keys: all, Indirect: "a setting"}}, "verbs", "ring decode: a setting"},
	} {
		if path, why := Between(c.source, c.target, c.provider); string(path)+" "+why != c.want {
			t.Errorf("%v to %v over %s: got %s %q, want %q", c.source, c.target, c.provider, path, why, c.want)
		}
	}
}

func TestSettingsThatCannotBeMetAreRefusedByName(t *testing.T) {
	for want, c := range map[string][2][]string{
		`paths: got "mapped", want some of direct, ring, peer and fabric`:     {{"mapped"}, nil},
		`require: got "ring", want direct, verified, or one of the providers`: {nil, {"ring"}},
		"require: got direct, want it only if paths allows it":                {{"ring"}, {"direct"}},
		"require: got the providers verbs and tcp, want only":                 {nil, {"verbs", "tcp"}},
	} {
		if _, err := Parse(c[0], c[1], "", []string{"shm", "verbs", "tcp"}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
