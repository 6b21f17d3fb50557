package settings

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"kvferry/node"
	"kvferry/pairing/paths"
)

const inHost, inRack = "MC_INTRANODE_NVLINK", "MC_FORCE_MNNVL"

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
	for variable, other := range map[string]string{mooncake: ucx, ucx: mooncake, inHost: mooncake} {
		for asks, values := range map[bool]string{true: "1|y|Y|yes|YES|on|oN|true|True", false: "|0|n|no|off|False|try|auto|t|2|01|yess"} {
			for value := range strings.SplitSeq(values, "|") {
				s := load(t, "", loopback, variable+"="+value, other+"=0", "NCCL_MNNVL_ENABLE=1")
				named := len(s.Followed) == 1 && s.Followed[0].Source == variable && s.origins["paths"].Source == variable
				want := paths.Policy{Peer: asks && variable == inHost, Fabric: asks && variable != inHost}
				if got := policyOf(t, s); !reflect.DeepEqual(got, want) || named != asks {
					t.Errorf("%s=%s: got %+v from %+v, want %+v", variable, value, got, s.Followed, want)
				}
			}
		}
	}
}

// In particular, the variable does not name direct, and it stops no node from starting.
func TestAskingForNVLinkChangesOnlyItsPathsAndSurvivesPrinting(t *testing.T) {
	for _, variables := range [][]string{{inHost}, {inRack}, {inHost, inRack}} {
		t.Run(strings.Join(variables, ","), func(t *testing.T) { checkAsking(t, variables) })
	}
}

func TestOnlyTheRiskOfFabricNamesIMEX(t *testing.T) {
	for _, f := range load(t, "", loopback, inHost+"=1", inRack+"=1").Followed {
		if strings.Contains(f.Risk, "IMEX") != (f.Source == inRack) || !strings.Contains(f.Risk, "can end the decode server") {
			t.Errorf("%s: got the risk %q", f.Source, f.Risk)
		}
	}
}

func checkAsking(t *testing.T, variables []string) {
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
		want.Peer = want.Peer || c.adds && slices.Contains(variables, inHost)
		want.Fabric = want.Fabric || c.adds && slices.Contains(variables, inRack)
		for _, variable := range variables {
			more = append(more, variable+"=1")
		}
		s := load(t, c.file, more...)
		warning := strings.Join(s.Warnings, "\n")
		for _, variable := range variables {
			warns := strings.Contains(warning, variable) && strings.Contains(warning, "KVFERRY_PATHS")
			follows := slices.ContainsFunc(s.Followed, func(f Followed) bool { return f.Source == variable })
			if warns != c.warns || follows != c.adds {
				t.Errorf("%+v: got the warning %q, and follows %+v", c, warning, s.Followed)
			}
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
