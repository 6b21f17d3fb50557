package paths

import (
	"strings"
	"testing"

	"kvferry/messages"
)

func TestThePathIsTheFastestThatBothEnginesAllow(t *testing.T) {
	verbs := []*messages.RegionKey{{Provider: "verbs"}}
	all := []*messages.RegionKey{{Provider: "verbs"}, {Provider: "tcp"}}
	mapped, ringless := Read([]*messages.Region{{Keys: all}}), Read([]*messages.Region{{Keys: verbs, Device: true}})
	exported := Read([]*messages.Region{{Keys: verbs, Device: true}, {Keys: all, SlotBytes: 16}})
	refused := Read([]*messages.Region{{}, {Keys: all, SlotBytes: 16, Indirect: "no"}})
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
		{exported, Read([]*messages.Region{{Keys: all, Indirect: "a setting"}}), "verbs", "ring decode: a setting"},
	} {
		if path, why := Between(c.source, c.target, c.provider); string(path)+" "+why != c.want {
			t.Errorf("%v to %v over %s: got %s %q, want %q", c.source, c.target, c.provider, path, why, c.want)
		}
	}
}

func TestACacheThatIsNotFlushedGoesDirectOnlyIfVerified(t *testing.T) {
	keys := []*messages.RegionKey{{Provider: Card}}
	engine := func(flush messages.Flush, verify messages.Verify, unsummed string) Memory {
		indirect := map[messages.Flush]string{messages.Flush_FLUSH_MISSING: "no loopback"}[flush]
		return Read([]*messages.Region{{Keys: keys, Device: true}, {Keys: keys, SlotBytes: 16, Flush: flush, Indirect: indirect, Verify: verify, Unsummed: unsummed}})
	}
	const missing, flushed, all = messages.Flush_FLUSH_MISSING, messages.Flush_FLUSH_AS_NEEDED, messages.Verify_VERIFY_ALL
	for name, c := range map[string]struct {
		other Memory
		want  Path
	}{
		"verified":      {engine(flushed, all, ""), Direct},
		"also missing":  {engine(missing, all, ""), Direct},
		"verify is off": {engine(flushed, messages.Verify_VERIFY_OFF, ""), Ring},
		"no sums":       {engine(flushed, all, "no kernel"), Ring},
	} {
		own := engine(missing, all, "")
		for _, pair := range [][2]Memory{{own, c.other}, {c.other, own}} {
			if got, _ := Between(pair[0], pair[1], Card); got != c.want || Chooses(pair[0], pair[1]) != (c.want == Direct) {
				t.Errorf("%s: got %s, and Chooses %t; want %s", name, got, Chooses(pair[0], pair[1]), c.want)
			}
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
