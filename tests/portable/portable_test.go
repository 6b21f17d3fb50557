//go:build !linux || kvferry_portable

// Package portable tests the build for macOS. On Linux, it needs the tag kvferry_portable and the right to make namespaces.
package portable

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"kvferry/cmd/cli"
	"kvferry/internal/kernel"
	"kvferry/node"
	"kvferry/tests/support/ports"
	"kvferry/transport/rdma"
)

const (
	// asProgram makes the test binary the program kvferry, which saves linking that.
	asProgram = "KVFERRY_TEST_AS_PROGRAM"

	// hangLimit only has to end a hang.
	hangLimit = 5 * time.Minute
)

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		cli.Main("")
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// useMacFolder sets TMPDIR to a path like that of macOS: behind a link, with a final slash, and too long for a socket.
func useMacFolder(t *testing.T) string {
	root, below := t.TempDir(), "/folders/zz/"+strings.Repeat("z", 100)+"/T/"
	must(t, os.MkdirAll(root+"/private/var"+below, 0o700))
	must(t, os.Symlink("private/var", root+"/var"))
	t.Setenv("TMPDIR", root+"/var"+below)
	return os.TempDir()
}

func command(t *testing.T, words ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), hangLimit)
	t.Cleanup(cancel)
	c := exec.CommandContext(ctx, words[0], words[1:]...)
	c.Env = append(os.Environ(), asProgram+"=1")
	return c
}

func kvferry(line string) []string { return append([]string{os.Args[0]}, strings.Fields(line)...) }

func likeAMac(words ...string) []string {
	if runtime.GOOS != "linux" {
		return words
	}
	return append([]string{"./like-a-mac"}, words...)
}

// expect runs a command, and checks its exit code and that its output matches a pattern.
func expect(t *testing.T, words []string, code int, pattern string) {
	t.Helper()
	c := command(t, words...)
	out, err := c.CombinedOutput()
	if c.ProcessState.ExitCode() != code || !regexp.MustCompile(pattern).Match(out) {
		t.Errorf("%v: got %v and\n%s\nwant the exit code %d and %q", words, err, out, code, pattern)
	}
}

func TestTheProgramOfTheReadmePrintsHello(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	must(t, err)
	program := filepath.Join(t.TempDir(), "hello")
	must(t, os.WriteFile(program+".go", regexp.MustCompile("(?s)```go\n(.*?)```").FindSubmatch(readme)[1], 0o600))
	expect(t, []string{"go", "build", "-tags", "kvferry_portable", "-ldflags", "-s -w", "-o", program, program + ".go"}, 0, "")
	useMacFolder(t)
	expect(t, likeAMac(program), 0, "^hello\n$")
}

func TestTheProgramWorksOrSaysThatItNeedsLinux(t *testing.T) {
	useMacFolder(t)
	for line, want := range map[string]string{
		"version":                   "portable build for " + runtime.GOOS,
		"demo --rooms 4 --layers 2": "Every byte arrived",
		"check --engine vllm --model qwen3-32b --prefill-flags=-tp=2 --decode-flags=-tp=4": ".",
	} {
		expect(t, likeAMac(kvferry(line)...), 0, want)
	}
	for _, line := range []string{
		"doctor", "demo --provider shm", "bench host", "bench cluster", "bench engine", "bench transport --provider shm",
		"run --providers shm", "run --providers verbs", "run --providers efa",
		"run --rdma-device mlx5_0", "run --engine-socket engine.sock",
	} {
		expect(t, likeAMac(kvferry(line)...), 1, "(?m)^kvferry: .*needs Linux")
	}
}

func TestMemoryIsInNoFile(t *testing.T) {
	folder := useMacFolder(t)
	m, err := node.NewMemory("cache", 1<<20)
	must(t, err)
	copy(m.Bytes(), bytes.Repeat([]byte{1}, 1<<20))
	info, err := m.File().Stat()
	must(t, err)
	left, err := os.ReadDir(folder)
	must(t, err)
	if info.Size() != 0 || len(left) != 0 {
		t.Errorf("got a file of %d bytes, and %v in TMPDIR; want an empty file without a name", info.Size(), left)
	}
	if _, err := rdma.MapMemory("again", m.File()); !errors.Is(err, kernel.ErrNotLinux) {
		t.Errorf("mapping the file: got %v, want %v", err, kernel.ErrNotLinux)
	}
	must(t, m.Close())
}

// startNode runs a node until the test ends, and returns the flag that names it once it answers.
func startNode(t *testing.T, port int, flags string) (address string) {
	c := command(t, kvferry(fmt.Sprint("run --bind ", ports.Address(port), " ", flags))...)
	c.Stderr = t.Output()
	must(t, c.Start())
	t.Cleanup(func() { _ = c.Wait() }) // the test's context has killed it
	address = " --address " + ports.Address(port+4)
	await(t, "members"+address, ".")
	return address
}

// await repeats a command until it succeeds with output that matches a pattern.
func await(t *testing.T, line, pattern string) {
	t.Helper()
	for end := time.Now().Add(hangLimit); ; time.Sleep(50 * time.Millisecond) {
		out, err := command(t, kvferry(line)...).CombinedOutput()
		if err == nil && regexp.MustCompile(pattern).Match(out) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s: got %v and\n%s\nwant %q", line, err, out, pattern)
		}
	}
}

// These nodes see /proc, and their user is the client's. That must not replace the token.
func TestNodesMeetByTheirOwnKeyAndCommandsNeedTheToken(t *testing.T) {
	token := filepath.Join(useMacFolder(t), "token")
	must(t, os.WriteFile(token, []byte(strings.Repeat("t", 32)), 0o600))
	first, second := ports.Free(t, 5), ports.Free(t, 5)
	without := startNode(t, first, "--name first")
	with := startNode(t, second, "--name second --http-token-file "+token+" --join "+ports.Address(first))
	await(t, "members"+without, "second")

	const why = "only Linux tells a client's user"
	for _, address := range []string{without, with} {
		expect(t, kvferry("drain"+address), 1, why)
		expect(t, kvferry("rooms"+address), 0, "hidden.*"+why)
	}
	out, err := command(t, kvferry("rooms --token-file "+token+with)...).CombinedOutput()
	if err != nil || bytes.Contains(out, []byte("hidden")) {
		t.Errorf("rooms with the token: got %v and\n%s\nwant nothing hidden", err, out)
	}
	expect(t, kvferry("leave --token-file "+token+with), 0, "")
}
