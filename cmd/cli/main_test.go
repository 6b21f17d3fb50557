package cli

import (
	"bytes"
	"os"
	"regexp"
	"strings"
	"testing"

	"kvferry/internal/nullcard"
	"kvferry/internal/release"
)

// asProgram makes the test binary act as the kvferry program, so that commands can start it as a child.
const asProgram = "KVFERRY_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		Main("")
	}
	os.Setenv(asProgram, "1")
	if nullcard.Use != nil {
		nullcard.Use = func() func() (requests, bytes uint64) {
			panic("the null cards would replace libibverbs for all later tests: run this command in a child")
		}
	}
	os.Exit(m.Run())
}

// kvferry runs a command in this process.
func kvferry(args ...string) (code int, stdout, stderr string) {
	root := newRootCommand()
	var out, err bytes.Buffer
	root.SetOut(&out)
	root.SetErr(&err)
	root.SetArgs(args)
	code, text := exitOf(root.Execute())
	return code, out.String(), err.String() + text
}

func TestAMisspelledSubcommandFails(t *testing.T) {
	for _, c := range newRootCommand().Commands() {
		if !c.HasSubCommands() {
			continue
		}
		if code, _, stderr := kvferry(c.Name(), "bogus"); code != 1 || !strings.Contains(stderr, `unknown command "bogus"`) {
			t.Errorf("%s bogus: got exit code %d and %q, want 1 and an unknown command", c.Name(), code, stderr)
		}
	}
}

func TestBothSpellingsPrintTheVersion(t *testing.T) {
	_, command, _ := kvferry("version")
	code, flag, _ := kvferry("--version")
	want := regexp.MustCompile(`^kvferry ` + release.Number + ` \(commit \S+\), node protocols \d+-\d+, engine protocol \d+, built with(out)? RDMA\n$`)
	if code != 0 || flag != command || !want.MatchString(command) {
		t.Errorf("got %q and, with exit code %d, %q, want %s", command, code, flag, want)
	}
}
