package cli

import (
	"bytes"
	"os"
	"testing"
)

// asProgram makes the test binary act as the kvferry program, so that commands can start it as a child.
const asProgram = "KVFERRY_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		Main("")
	}
	os.Setenv(asProgram, "1")
	os.Exit(m.Run())
}

// kvferry runs a command in this process.
func kvferry(args ...string) (code int, stdout, stderr string) {
	root := newRootCommand("")
	var out, err bytes.Buffer
	root.SetOut(&out)
	root.SetErr(&err)
	root.SetArgs(args)
	code, text := exitOf(root.Execute())
	return code, out.String(), err.String() + text
}
