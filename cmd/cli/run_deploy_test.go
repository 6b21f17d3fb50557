package cli

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/messages"
)

// deployFile returns the text of a file in examples/deploy. It replaces directories in that text, such as
// /etc/kvferry, with dir. It also writes a gossip key to dir.
func deployFile(t *testing.T, name, dir string) string {
	t.Helper()
	text, err := os.ReadFile("../../examples/deploy/" + name)
	noError(t, err)
	noError(t, os.WriteFile(dir+"/gossip.key", []byte(strings.Repeat("A", 43)+"=\n"), 0o600))
	return regexp.MustCompile(`/etc/kvferry|/run/kvferry|/usr/local/bin`).ReplaceAllLiteralString(string(text), dir)
}

// lineAfter returns the rest of the first line that begins with prefix, without a comment.
func lineAfter(t *testing.T, text, prefix string) string {
	t.Helper()
	found := regexp.MustCompile(`(?m)^` + prefix + `(.*?)( #.*)?$`).FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("no line begins with %s in:\n%s", prefix, text)
	}
	return found[1]
}

// checkOutlastsDrain checks that seconds is at least drain-timeout plus leaveWait. file is the text of a
// settings file.
func checkOutlastsDrain(t *testing.T, seconds, file string) {
	t.Helper()
	limit, _ := time.ParseDuration(seconds + "s")
	if drain, err := time.ParseDuration(lineAfter(t, file, "drain-timeout: ")); err != nil || limit < drain+leaveWait {
		t.Errorf("%s s do not cover a drain of %v: %v", seconds, drain, err)
	}
}

func TestTheUnitStartsReloadsAndStopsANode(t *testing.T) {
	dir := socketDir(t)
	unit, file := deployFile(t, "kvferry.service", dir), deployFile(t, "kvferry.yaml", dir)
	program, err := os.Executable()
	noError(t, errors.Join(err, os.Symlink(program, dir+"/kvferry"),
		os.WriteFile(dir+"/kvferry.yaml", []byte(file), 0o600), os.WriteFile(dir+"/kvferry.service", []byte(unit), 0o644)))
	checkOutlastsDrain(t, lineAfter(t, unit, "TimeoutStopSec="), file)

	// "KVFERRY_JOIN=," overrides the file's join addresses with an empty list, because the test must not
	// contact the example's hosts.
	p := supervise(t, "/", []string{"KVFERRY_BIND=127.0.0.1:0", "KVFERRY_JOIN=,", "WATCHDOG_USEC=90000"}, strings.Fields(lineAfter(t, unit, "ExecStart="))[1:]...)
	p.notified.await(t, "(?s)^READY=1.*WATCHDOG=1WATCHDOG=1")
	attachAt(t, lineAfter(t, file, "engine-socket: "), "p", messages.Role_ROLE_PREFILL)
	for _, line := range regexp.MustCompile(`(?m)^ExecReload=(?:/bin/)?(.*)`).FindAllStringSubmatch(unit, -1) {
		reload := exec.Command("sh", "-c", line[1])
		reload.Env = append(p.Environ(), fmt.Sprint("MAINPID=", p.Process.Pid))
		if out, err := reload.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", line[0], err, out)
		}
	}
	p.log.await(t, "settings reloaded")
	noError(t, p.Process.Signal(syscall.SIGTERM))
	p.awaitSuccess(t)

	t.Run("verify", func(t *testing.T) {
		out, err := exec.Command("systemd-analyze", "verify", dir+"/kvferry.service").CombinedOutput()
		if errors.Is(err, exec.ErrNotFound) {
			t.Skip("there is no systemd-analyze: install systemd")
		}
		if err != nil || strings.Contains(string(out), "kvferry.service") { // an unknown key is only a warning
			t.Errorf("%v: %s", err, out)
		}
	})
}
