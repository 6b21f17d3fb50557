package docs

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

// commandLimit stops a command that hangs. It allows for compiling on a busy machine.
const commandLimit = 5 * time.Minute

func TestCommandsSucceed(t *testing.T) {
	extent.Rare(t, "builds the program and runs the documented commands")
	program := filepath.Join(t.TempDir(), "kvferry")
	shell(t, root, program, `go build -o "$KVFERRY" ./cmd/kvferry`)
	for _, p := range load(t).pages {
		scratch := t.TempDir() // a command may read the files of an earlier one on its page
		for _, command := range p.commands {
			r, dir := ruleFor(p, command), root
			if !r.run {
				continue
			}
			if strings.HasPrefix(command, "kvferry ") {
				dir = scratch
			}
			t.Run(filepath.Base(p.path)+" "+command, func(t *testing.T) {
				if r.serves {
					command = isolated(t, strings.Replace(command, "go run ./cmd/node", "kvferry", 1)) // go run passes no signal on
				}
				shell(t, dir, program, withArguments(command, r.with))
			})
		}
	}
}

// isolated wraps a command so that it runs for five seconds in a network of its own, which has the
// addresses of the examples.
func isolated(t *testing.T, command string) string {
	const network = "ip link set lo up; ip address add 10.0.0.1 dev lo; ip address add 10.0.0.2 dev lo"
	if out, err := exec.Command("unshare", "-n", "sh", "-ec", network).CombinedOutput(); err != nil {
		t.Skipf("network namespaces need root and iproute2: %v: %s", err, out)
	}
	return "unshare -n sh -ec '" + network + "; timeout --foreground --preserve-status 5 " + command + "'"
}

// withArguments adds arguments to a command, before any "--". It first removes the flags that they
// set, because a repeated list flag would extend the list.
func withArguments(command, arguments string) string {
	command, rest, hasRest := strings.Cut(command, " -- ")
	for _, flag := range regexp.MustCompile(`--[\w-]+`).FindAllString(arguments, -1) {
		command = regexp.MustCompile(" "+flag+`[ =][^-\s]\S*`).ReplaceAllString(command, "")
	}
	if hasRest {
		arguments += " -- " + rest
	}
	return command + " " + arguments
}

// shell runs a command that must succeed. The program is on its PATH, and in KVFERRY, OLD and NEW.
func shell(t *testing.T, dir, program, command string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), commandLimit)
	defer cancel()
	c := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", command)
	c.Dir = dir
	c.Env = append(c.Environ(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"), "KVFERRY="+program, "OLD="+program, "NEW="+program)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = 10 * time.Second // a child in another process group may keep the output open
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	if strings.Contains(string(out), "no tests to run") {
		t.Fatalf("%s selects no test", command)
	}
}
