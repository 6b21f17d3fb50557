package released

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kvferry/internal/release"
	"kvferry/messages"
)

// ofLastRelease returns a file as it is in the commit that the file last-release names. It returns "" if there is no such commit.
func ofLastRelease(t *testing.T, path string) (commit, source string) {
	named, err := os.ReadFile("last-release")
	if err != nil {
		t.Fatal(err)
	}
	commit = strings.TrimSpace(string(named))
	shown, err := exec.Command("git", "grep", "-h", "", commit, "--", ":(top)"+path).Output()
	if err != nil {
		shallow, _ := exec.Command("git", "rev-parse", "--is-shallow-repository").Output()
		if string(shallow) != "false\n" {
			t.Skipf("this checkout lacks the commit %s", commit)
		}
	}
	return commit, string(shown)
}

// The tests of mixed releases read the file last-release. The changelog's first section has the changes since that release.
func TestTheFileNamesTheLastRelease(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	commit, source := ofLastRelease(t, "internal/release/release.go")
	last := regexp.MustCompile(`(?m)^## (\S+)`).FindAllStringSubmatch(string(changelog), 2)[1][1]
	if !strings.Contains(source, `Number = "`+last+`"`) {
		t.Errorf("last-release: got %s, want the commit of release %s", commit, last)
	}
}

func TestAMinorReleaseSpeaksTheLastProtocolAndANewOne(t *testing.T) {
	_, ids := ofLastRelease(t, "messages/ids.go")
	_, numbered := ofLastRelease(t, "internal/release/release.go")
	var newest, oldest int
	_, constants, _ := strings.Cut(ids, "const (\n")
	_, err := fmt.Sscanf(constants, " ProtocolVersion = %d\n ProtocolVersionMin = %d", &newest, &oldest)
	if err != nil {
		t.Fatalf("the protocols of the last release: %v", err)
	}
	got := [2]int{messages.ProtocolVersionMin, messages.ProtocolVersion}
	kept, advanced := [2]int{oldest, newest}, [2]int{newest, newest + 1}
	minor := release.Number[:strings.LastIndex(release.Number, ".")+1]
	var allowed [][2]int
	switch {
	case strings.Contains(numbered, `Number = "`+release.Number+`"`): // the next release has no number yet
		allowed = [][2]int{kept, advanced}
	case strings.Contains(numbered, `Number = "`+minor):
		allowed = [][2]int{kept}
	default:
		allowed = [][2]int{advanced}
	}
	if !slices.Contains(allowed, got) {
		t.Errorf("the protocols in messages/ids.go: got %v, want one of %v", got, allowed)
	}
}
