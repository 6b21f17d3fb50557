package release

import (
	"os"
	"regexp"
	"runtime/debug"
	"testing"
)

func TestTheChangelogBeginsWithThisRelease(t *testing.T) {
	text, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	if top := regexp.MustCompile(`(?m)^## (\d\S*)`).FindSubmatch(text); top == nil || string(top[1]) != Number {
		t.Errorf("the first release in CHANGELOG.md: got %q, want %s", top, Number)
	}
}

func TestOnlyACommitOfThisModuleCounts(t *testing.T) {
	const revision = "0123456789abcdef0123456789abcdef01234567"
	for _, c := range []struct{ module, revision, modified, want string }{
		{"kvferry", revision, "false", "0123456789ab"},
		{"kvferry", revision, "true", "0123456789ab-dirty"},
		{"kvferry", "", "", ""},
		{"example.com/host", revision, "false", ""},
	} {
		settings := []debug.BuildSetting{{Key: "vcs.revision", Value: c.revision}, {Key: "vcs.modified", Value: c.modified}}
		if got := commitOf(&debug.BuildInfo{Main: debug.Module{Path: c.module}, Settings: settings}); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
