package settings

import (
	"reflect"
	"strings"
	"testing"

	"kvferry/internal/paths"
	"kvferry/node"
)

func policyOf(t *testing.T, s *Settings) paths.Policy {
	t.Helper()
	c, err := s.Config()
	if err != nil {
		t.Fatal(err)
	}
	policy, err := paths.Parse(c.Paths, c.Require, c.Verify, node.Providers())
	if err != nil {
		t.Fatal(err)
	}
	return policy
}

func TestOnlyAClearYesAsksForNVLink(t *testing.T) {
	const mooncake, ucx = "MC_FORCE_MNNVL", "UCX_CUDA_IPC_ENABLE_MNNVL"
	for variable, other := range map[string]string{mooncake: ucx, ucx: mooncake} {
		for asks, values := range map[bool]string{true: "1|y|Y|yes|YES|on|oN|true|True", false: "|0|n|no|off|False|try|auto|t|2|01|yess"} {
			for value := range strings.SplitSeq(values, "|") {
				s := load(t, "", loopback, variable+"="+value, other+"=0", "NCCL_MNNVL_ENABLE=1")
				named := len(s.Followed) == 1 && s.Followed[0].Source == variable && s.origins["paths"].Source == variable
				if fabric := policyOf(t, s).Fabric; fabric != asks || named != asks {
					t.Errorf("%s=%s: got fabric %v from %+v, want %v", variable, value, fabric, s.Followed, asks)
				}
			}
		}
	}
}

// In particular, the variable does not name direct, and it stops no node from starting.
func TestAskingForNVLinkChangesOnlyFabricAndSurvivesPrinting(t *testing.T) {
	for _, c := range []struct {
		file, more  string
		adds, warns bool
	}{
		{adds: true},
		{file: "paths: []\nrequire: []", adds: true},
		{more: "KVFERRY_PATHS=, KVFERRY_REQUIRE=", adds: true},
		{file: "verify: off", more: "--verify=all", adds: true},

		{file: "paths: [ring]"},
		{more: "KVFERRY_PATHS=direct,ring"},
		{more: "KVFERRY_PATHS=default"},
		{more: "--paths=ring,peer"},
		{file: "verify: off"},
		{more: "KVFERRY_VERIFY=off"},

		{file: "require: [verified]", warns: true},
		{more: "KVFERRY_REQUIRE=verbs,direct", warns: true},
		{more: "--require=tcp", warns: true},
		{more: "--require=direct --verify=off"},
		{more: "--require=direct KVFERRY_PATHS=direct,ring,fabric"},
	} {
		more := append(strings.Fields(c.more), loopback)
		want := policyOf(t, load(t, c.file, more...))
		want.Fabric = want.Fabric || c.adds
		s := load(t, c.file, append(more, "MC_FORCE_MNNVL=1")...)
		warning := strings.Join(s.Warnings, "\n")
		warns := strings.Contains(warning, "MC_FORCE_MNNVL") && strings.Contains(warning, "KVFERRY_PATHS")
		if warns != c.warns || (len(s.Followed) > 0) != c.adds {
			t.Errorf("%+v: got the warning %q, and follows %+v", c, warning, s.Followed)
		}
		var printed strings.Builder
		s.Print(&printed)
		for _, s := range []*Settings{s, load(t, printed.String())} {
			if got := policyOf(t, s); !reflect.DeepEqual(got, want) {
				t.Errorf("%+v: got %+v, want %+v", c, got, want)
			}
		}
	}
}
