package released

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// The tests of mixed releases read the file last-release. The changelog's first section has the changes since that release.
func TestTheFileNamesTheLastRelease(t *testing.T) {
	named, err := os.ReadFile("last-release")
	if err != nil {
		t.Fatal(err)
	}
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	commit := strings.TrimSpace(string(named))
	source, err := exec.Command("git", "show", commit+":internal/base/release/release.go").Output()
	if err != nil {
		shallow, _ := exec.Command("git", "rev-parse", "--is-shallow-repository").Output()
		if string(shallow) != "false\n" {
			t.Skipf("this checkout lacks the commit %s", commit)
		}
	}
	last := regexp.MustCompile(`(?m)^## (\S+)`).FindAllStringSubmatch(string(changelog), 2)[1][1]
	if !strings.Contains(string(source), `Number = "`+last+`"`) {
		t.Errorf("last-release: got %s, want the commit of release %s", commit, last)
	}
}
