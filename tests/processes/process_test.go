package processes

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/freeze"
)

// program builds kvferry once for all tests and returns its path.
var program = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "kvferry-test-")
	if err != nil {
		return "", err
	}
	programDir = dir
	path := filepath.Join(dir, "kvferry")
	out, err := exec.Command("go", "build", "-ldflags=-w", "-o", path, "kvferry/cmd/kvferry").CombinedOutput()
	if err != nil {
		return "", errors.New(string(out))
	}
	return path, nil
})

var programDir string // empty until the program is built

func TestMain(m *testing.M) {
	code := m.Run()
	if programDir != "" {
		os.RemoveAll(programDir)
	}
	os.Exit(code)
}

// demoResult holds the JSON keys that scripts rely on.
type demoResult struct {
	Rooms         int     `json:"rooms"`
	Failed        int     `json:"failed"`
	WrongBytes    int64   `json:"wrong_bytes"`
	Bytes         int64   `json:"bytes"`
	Seconds       float64 `json:"seconds"`
	GBPerS        float64 `json:"gb_per_s"`
	P50           float64 `json:"p50_ms"`
	P99           float64 `json:"p99_ms"`
	PlannedCopies int64   `json:"planned_copies"`
	Nodes         []struct {
		Name  string `json:"name"`
		Role  string `json:"role"`
		PID   int    `json:"pid"`
		Rooms int    `json:"rooms"`
		Bytes int64  `json:"bytes"`
	} `json:"nodes"`
	Failures []struct {
		Room   uint64 `json:"room"`
		Reason string `json:"reason"`
	} `json:"failures"`
}

// demo runs a demo to its end. It calls onLine, if not nil, with each line of standard error.
func demo(t *testing.T, onLine func(line string), args ...string) (demoResult, int) {
	t.Helper()
	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, path, append([]string{"demo", "-o", "json"}, args...)...)
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) } // lets the demo stop its nodes
	c.WaitDelay = 20 * time.Second
	var out bytes.Buffer
	c.Stdout = &out
	stderr, err := c.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		t.Log(lines.Text())
		if onLine != nil {
			onLine(lines.Text())
		}
	}
	code := 0
	var exit *exec.ExitError
	if err := c.Wait(); errors.As(err, &exit) {
		code = exit.ExitCode()
	} else if err != nil {
		t.Fatal(err)
	}
	var r demoResult
	if err := json.Unmarshal(out.Bytes(), &r); err != nil {
		t.Fatalf("%v in %q", err, out.String())
	}
	return r, code
}

func TestDemoMovesEveryByteBetweenProcesses(t *testing.T) {
	extent.Long(t, "seven demos in each of three modes")
	for name, args := range map[string][]string{
		"gqa":             {"--rooms", "12", "--layers", "4"},
		"gqa, layouts":    {"--rooms", "8", "--layers", "4", "--prefill", "tp=2,pp=2,page=16", "--decode", "tp=4,page=64,layout=hnd"},
		"gqa, tcp":        {"--rooms", "12", "--layers", "4", "--provider", "tcp"},
		"state":           {"--rooms", "8", "--layers", "12", "--model", "qwen3-next-80b-a3b", "--prefill", "tp=2", "--decode", "tp=4,layout=hnd"},
		"spread tokens":   {"--rooms", "8", "--layers", "12", "--model", "deepseek-v4-flash", "--prefill", "tp=1,cp=2,cp_split=pages,page=128", "--decode", "tp=1,dcp=2,page=256"},
		"mla":             {"--rooms", "8", "--layers", "4", "--model", "deepseek-v2-lite", "--prefill", "tp=4", "--decode", "tp=2"},
		"replicated head": {"--rooms", "4", "--layers", "4", "--model", "qwen3-235b-a22b", "--prefill", "tp=8,pp=2", "--decode", "tp=2"},
	} {
		for _, mode := range []string{"--own-pages=false", "--own-pages", "--ring"} {
			t.Run(name+" "+mode, func(t *testing.T) {
				extent.OneIn(t, 5)
				r, code := demo(t, nil, append(args, mode)...)
				if code != 0 || r.Failed != 0 || r.WrongBytes != 0 || r.Bytes == 0 || len(r.Failures) != 0 {
					t.Errorf("exit code %d, %+v", code, r)
				}
				if want, _ := strconv.Atoi(args[1]); r.Rooms != want {
					t.Errorf("%d rooms, want %d", r.Rooms, want)
				}
				if r.PlannedCopies == 0 || r.P50 <= 0 || r.P99 < r.P50 || r.GBPerS <= 0 {
					t.Errorf("figures: %+v", r)
				}
			})
		}
	}
}

// Both deployments may be files, with a model of their own.
func TestDemoTakesDeploymentFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "small.yaml")
	text := `model:
  id: small
  components:
    - {name: k, kind: paged, layers: 2, heads: 4, head_bytes: 256, dtype: bf16}
    - {name: v, kind: paged, layers: 2, heads: 4, head_bytes: 256, dtype: bf16}
parallel: {tp: 2, pp: 1, dp: 1}
page_tokens: 16
layout: nhd
`
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	r, code := demo(t, nil, "--prefill", file, "--decode", file, "--rooms", "5")
	if code != 0 || r.Rooms != 5 || r.Failed != 0 || r.WrongBytes != 0 {
		t.Errorf("exit code %d, %+v", code, r)
	}
}

func TestDemoDetectsACorruptedByte(t *testing.T) {
	extent.Long(t, "runs a demo")
	r, code := demo(t, nil, "--rooms", "8", "--layers", "4", "--flip-byte")
	if code != 1 || r.WrongBytes == 0 {
		t.Errorf("exit code %d and %d wrong bytes, want 1 and more than 0", code, r.WrongBytes)
	}
}

func TestKilledDecodeProcessEndsItsRoomsAndTheOthersFinish(t *testing.T) {
	extent.Long(t, "300 rooms of a demo")
	nodePID := regexp.MustCompile(`(decode\S*) \(pid (\d+)\)`)
	var killed string
	var gone atomic.Bool
	r, code := demo(t, func(line string) {
		if found := nodePID.FindAllStringSubmatch(line, -1); len(found) == 2 && killed == "" {
			pid, err := strconv.Atoi(found[1][2])
			if err != nil {
				t.Fatal(err)
			}
			killed = found[1][1]
			time.AfterFunc(2*time.Second, func() { // while rooms are in flight
				_ = syscall.Kill(pid, syscall.SIGKILL) // a node of the demo that this test started
				gone.Store(true)
			})
		}
	}, "--rooms", "300", "--layers", "12")
	if !gone.Load() {
		t.Fatal("no decode process was killed")
	}
	if code != 1 || r.Failed == 0 || r.Failed == r.Rooms || r.WrongBytes != 0 {
		t.Errorf("exit code %d, %d of %d rooms failed, %d wrong bytes", code, r.Failed, r.Rooms, r.WrongBytes)
	}
	for _, f := range r.Failures {
		if !strings.Contains(f.Reason, killed) {
			t.Errorf("room %d: reason is %q, want one that names %s", f.Room, f.Reason, killed)
		}
	}
}

// A node logs the members that join and leave, and exits cleanly.
func TestRunFindsOthersAndLeaves(t *testing.T) {
	a, aLog := runNode(t, "--name", "a")
	address := aLog.find(t, regexp.MustCompile(`"gossip": ?"([^"]+)"`))
	b, bLog := runNode(t, "--name", "b", "--join", address)
	aLog.find(t, regexp.MustCompile(`member up.*b#`))
	bLog.find(t, regexp.MustCompile(`member up.*a#`))
	for _, c := range []*exec.Cmd{b, a} {
		if err := c.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		if err := c.Wait(); err != nil {
			t.Errorf("ended with %v", err)
		}
	}
	aLog.find(t, regexp.MustCompile(`(?i)(left|leav).*b#|b#.*(left|leav)`))
}

// timeout(1) signals a process and then its group. The node treats both signals as one stop request,
// and notifies its peers.
func TestSignalsInQuickSuccessionCountAsOne(t *testing.T) {
	a := run(t, nil, "--name", "a", "--bind", "127.0.0.1:0", "--link-keep-open")
	b := run(t, nil, "--name", "b", "--bind", "127.0.0.1:0", "--join", a.address)
	link(t, nil, b.logged, 1)
	for range 2 {
		if err := b.cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	if err := b.cmd.Wait(); err != nil {
		t.Errorf("the node exited with %v:\n%s", err, b.all())
	}
	awaitLog(t, a.logged, "member down", `"b#`, "left")
}

// A node ignores further signals for two seconds after the first. A signal after that ends it at once.
// The peer is frozen, so the graceful leave waits for its time-out and does not end the node earlier.
func TestALaterSignalEndsANodeAtOnce(t *testing.T) {
	a := run(t, nil, "--name", "a", "--bind", "127.0.0.1:0", "--link-keep-open")
	b := run(t, nil, "--name", "b", "--bind", "127.0.0.1:0", "--join", a.address)
	link(t, nil, b.logged, 1)
	freeze.Process(t, a.cmd.Process.Pid)
	since, ended := time.Now(), make(chan error, 1)
	go func() { ended <- b.cmd.Wait() }()
	for {
		_ = b.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
		select {
		case err := <-ended:
			var exit *exec.ExitError
			took := time.Since(since)
			if !errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM || took < 2*time.Second {
				t.Errorf("the node exited after %v with %v, want the signal after 2s:\n%s", took, err, b.all())
			}
			return
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// The peer of a frozen process loses the link; tests/nodes/failures checks how soon. When the process
// continues, the link comes back up with the same incarnation.
func TestAFrozenProcessLosesItsLinkAndReconnects(t *testing.T) {
	for _, flag := range []string{"--link-keep-open=true", "--link-keep-open=false"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			a := serve(t, nil, agent.Prefill, "a", "--bind", "127.0.0.1:0", "--peer-timeout", "2s", flag)
			b := serve(t, nil, agent.Decode, "b", "--bind", "127.0.0.1:0", "--join", a.address)
			awaitLog(t, a.logged, "link up")
			freeze.Process(t, b.cmd.Process.Pid)
			awaitLog(t, a.logged, "link lost")
			if err := b.cmd.Process.Signal(syscall.SIGCONT); err != nil {
				t.Fatal(err)
			}
			for stop := time.Now().Add(20 * time.Second); len(a.lines("link up")) < 2; time.Sleep(20 * time.Millisecond) {
				if time.Now().After(stop) {
					t.Fatalf("the link does not come up again:\n%s", a.all())
				}
			}
		})
	}
}

// lineLog collects a process's log and lets a test wait for a line.
type lineLog struct {
	mu   sync.Mutex
	text bytes.Buffer
	news chan struct{}
}

// runNode runs a node process on free ports until the test ends.
func runNode(t *testing.T, args ...string) (*exec.Cmd, *lineLog) {
	t.Helper()
	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(path, append([]string{"run", "--bind", "127.0.0.1:0"}, args...)...)
	log := &lineLog{news: make(chan struct{}, 1)}
	c.Stderr = log
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Process.Kill(); _ = c.Wait() })
	return c, log
}

func (l *lineLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case l.news <- struct{}{}:
	default:
	}
	return l.text.Write(b)
}

func (l *lineLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// find waits for a match. It returns the last group, or the whole match if there is no group.
func (l *lineLog) find(t *testing.T, want *regexp.Regexp) string {
	t.Helper()
	timeout := time.After(20 * time.Second)
	for {
		l.mu.Lock()
		found := want.FindStringSubmatch(l.text.String())
		l.mu.Unlock()
		if found != nil {
			return found[len(found)-1]
		}
		select {
		case <-l.news:
		case <-timeout:
			l.mu.Lock()
			defer l.mu.Unlock()
			t.Fatalf("no line matches %s in:\n%s", want, l.text.String())
		}
	}
}

// The log goes to a pipe, as in "server 2>&1 | tee log".
func TestANodeServesOnWhenTheReaderOfItsLogHasGone(t *testing.T) {
	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	for _, when := range []string{"before the start", "after the start"} {
		t.Run(when, func(t *testing.T) {
			first := run(t, nil, "--name", "first", "--bind", "127.0.0.1:0", "--link-keep-open")
			reader, writer, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer writer.Close()
			if when == "before the start" {
				reader.Close()
			}
			unread := exec.CommandContext(t.Context(), path, "run", "--name", "unread", "--bind", "127.0.0.1:0", "--join", first.address)
			unread.Stdout = writer
			unread.Stderr = writer
			if err := unread.Start(); err != nil {
				t.Fatal(err)
			}
			awaitLog(t, first.logged, "member up", "unread#")
			reader.Close()
			link(t, nil, first.logged, 1) // both nodes log it
			if err := unread.Process.Signal(syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
			if err := unread.Wait(); err != nil {
				t.Errorf("the node ended with %v", err)
			}
		})
	}
}
