package scripts

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/tests/support/ports"
)

var serve = flag.Bool("serve", false, "run make serve, which installs SGLang and downloads a model")

// serving is a run of make serve that has answered its question.
type serving struct {
	*exec.Cmd
	output  *bufio.Reader
	printed string
	mark    string // a variable that all its processes inherit
}

func makeServe(t *testing.T, port int) serving {
	t.Helper()
	s := serving{Cmd: exec.Command("make", "-C", "..", "serve", fmt.Sprint("PORT=", port)), mark: "SERVE_TEST=" + t.TempDir()}
	// SGLang's processes would otherwise overwrite their variables with their titles.
	s.Env = append(os.Environ(), s.mark, "SPT_NOENV=1")
	s.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	output, err := s.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	s.Stderr, s.output = s.Stdout, bufio.NewReader(output)
	if err := s.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if s.ProcessState == nil {
			s.pressCtrlC()
			s.end(t)
		}
	})
	for !strings.HasSuffix(s.printed, "Serving until Ctrl-C.\n") {
		line, err := s.output.ReadString('\n')
		s.printed += line
		if strings.Contains(line, "no package registry") {
			t.Skip(line)
		} else if err != nil {
			t.Fatalf("make serve has ended:\n%s", s.printed)
		}
	}
	t.Log(s.printed)
	return s
}

func (s serving) pressCtrlC() { _ = syscall.Kill(-s.Process.Pid, syscall.SIGINT) }

// end waits for make, checks that no process of the run is left, and returns the rest of its output.
func (s serving) end(t *testing.T) string {
	t.Helper()
	rest, _ := io.ReadAll(s.output)
	_ = s.Wait() // after Ctrl-C, make's status depends on whether it was started with that signal ignored
	if left := s.processes(""); len(left) > 0 {
		t.Errorf("got the processes %v after the end, want none", left)
	}
	return string(rest)
}

// processes returns those of the run whose command line contains a text.
func (s serving) processes(text string) (pids []int) {
	folders, _ := filepath.Glob("/proc/[0-9]*")
	for _, folder := range folders {
		variables, _ := os.ReadFile(folder + "/environ")
		command, _ := os.ReadFile(folder + "/cmdline")
		if strings.Contains(string(variables), s.mark+"\x00") && strings.Contains(strings.ReplaceAll(string(command), "\x00", " "), text) {
			pid, _ := strconv.Atoi(filepath.Base(folder))
			pids = append(pids, pid)
		}
	}
	return pids
}

// find returns the first group of a pattern in what the run has printed.
func (s serving) find(t *testing.T, pattern string) string {
	t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(s.printed)
	if m == nil {
		t.Fatalf("make serve has not printed %s", pattern)
	}
	return m[1]
}

// paste runs a printed command in the clone.
func paste(t *testing.T, command string) []byte {
	t.Helper()
	c := exec.Command("sh", "-c", command)
	c.Dir, c.Env = "..", append(os.Environ(), "no_proxy=*")
	out, err := c.Output()
	if err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	return out
}

func TestMakeServeAnswersFromATransferredCacheAndLeavesNoProcess(t *testing.T) {
	if !*serve {
		extent.Skip(t, "needs -serve, as in .ci/run serve")
	}
	port := ports.Free(t, 2)
	first := makeServe(t, port)
	first.find(t, `Answer: .*(Paris)`)
	first.find(t, `(?s)Room \d+: complete.*checksums +equal.*DECODE.*(all data arrived)`)
	page, err := (&http.Client{Timeout: time.Minute}).Get(first.find(t, `Page: +(\S+)`))
	if err != nil || page.Body.Close() != nil || !strings.HasPrefix(page.Header.Get("Content-Type"), "text/html") {
		t.Errorf("the page: got %v, %v", page, err)
	}
	var answer struct {
		ID      string
		Choices []struct{ Message struct{ Content string } }
	}
	if out := paste(t, first.find(t, `(?m)^(curl .*\n.*)`)); json.Unmarshal(out, &answer) != nil || len(answer.Choices) != 1 ||
		!strings.Contains(answer.Choices[0].Message.Content, "blue") {
		t.Fatalf("the printed request: got %s, want an answer about the sky", out)
	}
	if rooms := paste(t, first.find(t, `Rooms: +(.*)`)); !regexp.MustCompile(`(?m)^.*decode.*complete.*` + answer.ID).Match(rooms) {
		t.Errorf("got the rooms\n%s\nwant a complete one of the request %s", rooms, answer.ID)
	}
	if nodes := first.processes("kvferry run"); len(nodes) != 2 {
		t.Errorf("got the nodes %v, want 2", nodes)
	}
	first.pressCtrlC()
	if rest := first.end(t); !strings.Contains(rest, "stopping") || strings.Contains(rest, "Error") {
		t.Errorf("after Ctrl-C: got\n%s\nwant an orderly end", rest)
	}
	for _, name := range []string{"prefill.log", "decode.log"} {
		log, err := os.ReadFile(filepath.Join("..", first.find(t, `Logs: +(.*)`), name))
		if alarm := regexp.MustCompile(`(?m)^.*(server|link) lost.*`).Find(log); err != nil || alarm != nil {
			t.Errorf("%s after Ctrl-C: got %s, %v, want no loss", name, alarm, err)
		}
	}

	second := makeServe(t, port)
	if again := regexp.MustCompile(`installing|building`).FindString(second.printed); again != "" {
		t.Errorf("the second run is %s again", again)
	}
	for _, pid := range second.processes("--disaggregation-mode prefill") {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	if rest := second.end(t); !regexp.MustCompile(`prefill has ended by signal 9\. The end of \S+/prefill\.log:\n.`).MatchString(rest) {
		t.Errorf("after the death of prefill: got\n%s\nwant its name and the end of its log", rest)
	}
	if second.ProcessState.Success() {
		t.Error("make succeeds although prefill has died")
	}
}
