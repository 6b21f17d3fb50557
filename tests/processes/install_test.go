package processes

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

func TestBothCommandsInstallTheSameProgram(t *testing.T) {
	extent.Rare(t, "links the program twice")
	bin := t.TempDir()
	install := exec.Command("go", "install", "-ldflags", "-X main.version=1.2.3", "kvferry/cmd/kvferry", "kvferry/cmd/node")
	install.Env = append(os.Environ(), "GOBIN="+bin)
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, c := range []struct {
		args, want string
		code       int
	}{
		{"version", "kvferry 1.2.3", 0},
		{"help", "kvferry [command]", 0},
		{"run --help", "--engine-socket", 0},
		{"nonsense", "unknown command", 1},
		{"check --model phi-4 --prefill tp=4 --decode tp=2", "10 heads", 2},
	} {
		output := func(name string) string {
			command := exec.Command(filepath.Join(bin, name), strings.Fields(c.args)...)
			out, err := command.CombinedOutput()
			if command.ProcessState.ExitCode() != c.code || !strings.Contains(string(out), c.want) {
				t.Errorf("%s %s: got %v, want exit code %d and %q in\n%s", name, c.args, err, c.code, c.want, out)
			}
			return string(out)
		}
		if kvferry, node := output("kvferry"), output("node"); kvferry != node {
			t.Errorf("%s: kvferry prints\n%s\nand node prints\n%s", c.args, kvferry, node)
		}
	}
}
