package ctl

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"kvferry/internal/release"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/freeze"
	"kvferry/tests/support/incident"
)

func TestMain(m *testing.M) {
	os.Unsetenv(addressVariable)
	os.Unsetenv(tokenVariable)
	os.Setenv("COLUMNS", "80")
	incident.Main(m)
}

// shell runs commands on a host whose standard address belongs to the test.
type shell struct {
	*testing.T
	host
}

func shellAt(t *testing.T, n *node.Node) shell { return shell{t, host{standard: n.HTTPAddress()}} }

func (s shell) execute(ctx context.Context, w io.Writer, line string) error {
	root := &cobra.Command{Use: "kvferry", SilenceUsage: true, SilenceErrors: true}
	addCommands(root, s.host)
	root.SetOut(w)
	root.SetErr(io.Discard)
	root.SetArgs(strings.Split(line, " "))
	return root.ExecuteContext(ctx)
}

// run returns the exit code and all output. It checks that the output is safe, and that text fits 80 columns.
func (s shell) run(line string) (int, string) {
	s.Helper()
	var out strings.Builder
	err := s.execute(s.Context(), &out, line)
	for row := range strings.SplitSeq(out.String(), "\n") {
		if columnsOf(row) > 80 && !strings.Contains(line, "json") && strings.Contains(row, " ") {
			s.Errorf("%s: too wide: %s", line, row)
		}
	}
	code, printed := errors.AsType[ExitCode](err)
	if err != nil && !printed {
		code = 1
		out.WriteString(err.Error())
	}
	if strings.ContainsFunc(out.String(), func(r rune) bool { return r != '\n' && unicode.In(r, unicode.Cc, unicode.Cf) }) {
		s.Errorf("%s: control characters in %q", line, out.String())
	}
	return int(code), out.String()
}

// mismatch describes how a result differs from the wanted exit code and output patterns. It collapses the
// output's white space before matching.
func mismatch(code int, out string, wantCode int, patterns []string) (problem string) {
	for _, p := range patterns {
		if !regexp.MustCompile(p).MatchString(strings.Join(strings.Fields(out), " ")) {
			problem = cmp.Or(problem, "no match for "+p)
		}
	}
	if code != wantCode {
		return fmt.Sprintf("exit code %d, want %d", code, wantCode)
	}
	return problem
}

func (s shell) within(limit time.Duration, line string, wantCode int, patterns []string) string {
	s.Helper()
	for end := time.Now().Add(limit); ; time.Sleep(50 * time.Millisecond) {
		code, out := s.run(line)
		if problem := mismatch(code, out, wantCode, patterns); problem == "" {
			s.Logf("$ kvferry %q\n%s", line, out)
			return out
		} else if time.Now().After(end) {
			s.Fatalf("%q: %s:\n%s", line, problem, out)
		}
	}
}

// want runs a command once. soon repeats it until it gives the result.
func (s shell) want(line string, code int, patterns ...string) string {
	s.Helper()
	return s.within(0, line, code, patterns)
}

func (s shell) soon(line string, code int, patterns ...string) string {
	s.Helper()
	return s.within(20*time.Second, line, code, patterns)
}

// start runs a command in the background. The returned function reads its output up to a text.
func (s shell) start(line string) (until func(string)) {
	ctx, cancel := context.WithTimeout(s.Context(), 30*time.Second)
	r, w := io.Pipe()
	s.Cleanup(func() { cancel(); r.Close() })
	go func() { fmt.Fprintln(w, "ended:", s.execute(ctx, w, line)); w.Close() }()
	lines := bufio.NewScanner(r)
	return func(text string) {
		s.Helper()
		var seen string
		for lines.Scan() {
			if seen += lines.Text() + "\n"; strings.Contains(lines.Text(), text) {
				return
			}
		}
		s.Fatalf("%s: no %q in:\n%s", line, text, seen)
	}
}

func twoNodes(t *testing.T, tp int) (c *incident.Cluster, p, d incident.Instance, s shell) {
	c = incident.New(t)
	p, d = c.Attach(c.Start("gpu-1"), "prefill", "prefill-a", tp), c.Attach(c.Start("gpu-2"), "decode", "decode-a", tp)
	c.Pair(p, d)
	return c, p, d, shellAt(t, p.Node)
}

func TestCommandsExplainFaults(t *testing.T) {
	c, p, d, s := twoNodes(t, 8)
	c.Complete(p, d, 101, "keeps-its-pages")
	c.Receive(p, d, 18446744073709551615, "prefill-never-comes")
	c.Receive(p, d, 103, "only-decode-has-this-id")
	slow := c.Send(p, 103, "one-rank-is-slow")
	slow[:5].Compute()
	slow[6:].Compute()
	c.Abort(p, d, 104, "given-up", "the client disconnected")

	s.soon("members", 0, `gpu-1 alive \S+ 8 \S+ `+release.Number+` - \d+-\d+ (on|off|not-built) .this node`, "gpu-2 alive")
	s.soon("engines", 0, "decode-a/tp7 decode enrolled 2 0 192/512 gpu-2")
	s.soon("pairs", 0, "prefill-a decode-a ready tcp mapped 2 ", "tcp: ", "room 104 .caller.*the client disconnected")
	s.soon("rooms", 0, "18446744073709551615 decode peer .* waits for prefill instance prefill-a to open",
		`103 prefill compute \S+ 1024 3.5 MiB prefill-a/tp5 .*to compute the next chunk`, "Last failure: room 104.*given-up.*the client disconnected")
	s.soon("rooms --ended", 0, `101 decode complete \S+ 1024 4(.0)? MiB`, "104 prefill failed")
	s.want("rooms --failed --limit 3", 0, "104", "before the newest 3 are not shown")
	s.soon("rooms --limit 8", 0, `not shown: \d+`)
	s.soon("pages --limit 1 --node gpu-2", 0, `^decode-a tp0 tp1 .*tp7 .*192 of 512 pages held .* 101 caller \S+ 64 0-63 .*the caller to free`, "not shown: 2")
	out := s.soon("room only-decode", 0, "Room 103: live", "PREFILL prefill-a/tp5 on gpu-1 .*compute .*█.* now", "DECODE decode-a/tp5",
		"first data from prefill-a/tp5", "tp4 tp6 tp7: commit", "64 held by the room")
	if lines := strings.Count(out, "\n"); lines > 40 {
		t.Errorf("a room at TP 8 takes %d lines, want one screen", lines)
	}
	s.want("room 101", 0, "complete after", "all data arrived", `64 held by the caller \(0-63\)`)
	s.want("room 104.0", 0, "failed after", "cause .*the client disconnected.*class caller")
	s.want("room 999", 2, "No room matches 999")
	s.soon("events", 0, "gpu-2: room failed .*room=104")
	s.soon("__complete room 10", 0, "101", "103", "104")
	s.want("__complete room one", 0, "^one-rank-is-slow :")
	s.want("__complete rooms --node ", 0, "^gpu-1 gpu-2 :")
	s.want("__complete drain --node ", 0, "^gpu-1 :")
}

func TestCommandsExplainAnEmptyNode(t *testing.T) {
	s := shellAt(t, incident.New(t).Start("alone"))
	for line, text := range map[string]string{"engines": "No engine", "pairs": "No pairs", "rooms": "No live rooms", "pages": "No engine"} {
		s.want(line, 0, text)
	}
}

func TestControlCharactersNeverReachTheTerminal(t *testing.T) {
	const text = "x\x1b[2J\u009b1m\r\n\x7f\u202e\U000e0041日本"
	c, p, d, s := twoNodes(t, 1)
	c.Receive(p, d, 1, text)
	c.Abort(p, d, 2, text, text)
	s.soon("events", 0, "room failed.*日本")
	for _, line := range []string{"rooms", "rooms --failed", "room 1", "room 2", "room " + text + "y", "pairs", "pages", "events", "rooms --node " + text} {
		s.run(line)
		s.run(line + " -o json")
	}
	s.want("__complete room x", 0, "^:")
	var detail RoomDetail
	if _, out := s.run("room 2 -o json"); json.Unmarshal([]byte(out), &detail) != nil || detail.Rooms[0].Cause.Text != text {
		t.Errorf("JSON does not keep the reason: %s", out)
	}
}

func TestCommandsNameAFrozenNode(t *testing.T) {
	extent.Long(t, "it waits for a node that does not answer")
	c, _, d, s := twoNodes(t, 1)
	process, p := c.StartProcess("gpu-3", "prefill-b")
	c.Pair(p, d)
	room := c.Receive(p, d, 7, "")
	s.soon("engines", 0, "prefill-b")
	freeze.Process(t, process.PID)
	s.soon("rooms", 3, "Incomplete: node gpu-3 is missing")
	c.Wait(room)
	s.want("room 7 --node gpu-2", 0, "cause .*gpu-3.*class peer", "PREFILL prefill-b: no engine reports")
}

func TestWatchAndFollowShowChanges(t *testing.T) {
	c, p, d, s := twoNodes(t, 1)
	text, lines, events := s.start("rooms -w --interval 100ms"), s.start("rooms -w --interval 100ms -o json"), s.start("events --follow")
	text("No live rooms")
	lines(`{"rooms":[]`)
	events("INFO")
	room := c.Receive(p, d, 4711, "")
	text("4711")
	lines(`"room":"4711"`)
	room[0].Abort("enough")
	events("gpu-2: room failed")
	if err := p.Node.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	text("Retrying: ")
	lines(`{"error":`)
	events(s.standard)
}

func TestBadInputIsNamed(t *testing.T) {
	s := shellAt(t, incident.New(t).Start("alone"))
	for line, text := range map[string]string{
		"rooms -o yaml":                    `--output is "yaml", want text or json`,
		"rooms --limit 0":                  "--limit is 0, want",
		"rooms --limit 999999":             "limit: got",
		"rooms --interval 1ms":             "--interval is 1ms, want",
		"rooms --node nowhere":             "nowhere",
		"rooms --address 7950":             `is "7950", want host:port`,
		"room":                             "want one room number",
		"room ":                            "want one room number",
		"drain --timeout -1s":              "--timeout is -1s, want",
		"drain gpu-2":                      "gpu-2",
		"drain --token-file " + os.DevNull: "has no token",
	} {
		s.want(line, 1, text)
	}
	s.want("members", 0, "alone alive")
}
