package cli

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	decide "kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
	"kvferry/tests/support/freeze"
	"kvferry/transport/rdma"
)

// await waits for a match of pattern, and returns its last group.
func (w *transcript) await(t *testing.T, pattern string) string {
	t.Helper()
	want := regexp.MustCompile(pattern)
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if found := want.FindStringSubmatch(w.String()); found != nil {
			return found[len(found)-1]
		}
	}
	t.Fatalf("nothing matches %s in:\n%s", pattern, w)
	return ""
}

// supervised is the program under a stand-in for systemd.
type supervised struct {
	*exec.Cmd
	log, notified transcript
}

func supervise(t *testing.T, dir string, environ []string, args ...string) *supervised {
	t.Helper()
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(socketDir(t), "notify")})
	noError(t, err)
	program, err := os.Executable()
	noError(t, err)
	p := &supervised{Cmd: exec.Command(program, args...)}
	p.Dir, p.Stderr = dir, &p.log
	p.Env = append([]string{asProgram + "=1", "NOTIFY_SOCKET=" + systemd.LocalAddr().String()}, environ...)
	go func() { _, _ = io.Copy(&p.notified, systemd) }()
	noError(t, p.Start())
	t.Cleanup(func() { _, _, _ = p.Process.Kill(), p.Wait(), systemd.Close() })
	return p
}

func (p *supervised) httpAddress(t *testing.T) string {
	t.Helper()
	return p.log.await(t, `kvferry members --address ([\d.:]+)`)
}

func (p *supervised) awaitSuccess(t *testing.T) {
	t.Helper()
	p.log.await(t, "node stopped")
	if err := p.Wait(); err != nil {
		t.Fatalf("got %v, want exit code 0:\n%s", err, &p.log)
	}
}

// socketDir returns a directory whose path is short enough for sockets.
func socketDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "kvferry")
	noError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// attachAt attaches an engine with eight pages of four tokens. The transcript has its notifications.
func attachAt(t *testing.T, path, name string, role messages.Role) (*client.Client, *transcript) {
	t.Helper()
	model := kv.Model{ID: "m", Components: []kv.Component{{Name: "k", Kind: kv.Paged, Layers: []int{0}, Heads: 2, HeadBytes: 16, DType: kv.BF16}}}
	layout, _ := (&kv.Deployment{Model: model, TP: 1, PP: 1, DP: 1, PageTokens: 4, Layout: kv.NHD}).Instance(8)
	memory, err := rdma.NewMemory(name, layout.Engines[0].RegionBytes[0])
	noError(t, err)
	notifications := &transcript{}
	c, err := client.Dial(t.Context(), path, client.Attach{
		Attachment: socket.Attachment{Software: "test", Role: role, Instance: name, Layout: layout, Memory: []*rdma.Memory{memory}},
		Tell:       func(w decide.Notice) { fmt.Fprintf(notifications, "%T%+v\n", w, w) },
	})
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	return c, notifications
}

func TestAHangupReloadsAllOrNothing(t *testing.T) {
	dir := socketDir(t)
	peer := supervise(t, dir, nil, "run", "--bind=127.0.0.1:0", "--engine-socket=peer").log.await(t, `"gossip": "(.*?)"`)
	configure := func(text string) {
		noError(t, os.WriteFile(dir+"/f.yaml", []byte("bind: 127.0.0.1:0\nengine-socket: engines\n"+text), 0o600))
	}
	configure("log-level: error\nstall-after: 1h\nstalled-share: 100\ndrain-timeout: 1h")
	p := supervise(t, dir, []string{"KVFERRY_CONFIG=f.yaml"}, "run", "--join", peer)
	p.notified.await(t, "^READY=1")

	configure("log-level: info\nstalled-share: 101")
	noError(t, p.Process.Signal(syscall.SIGHUP))
	p.log.await(t, "settings not reloaded.*f.yaml:4: stalled-share: got 101")
	p.notified.await(t, `RELOADING=1\nMONOTONIC_USEC=\d+\nREADY=1\nSTATUS=.*reload failed`)

	// Prefill computes two requests that neither decode instance asks for.
	prefill, notifications := attachAt(t, dir+"/engines", "p", messages.Role_ROLE_PREFILL)
	attachAt(t, dir+"/peer", "d", messages.Role_ROLE_DECODE)
	attachAt(t, dir+"/peer", "e", messages.Role_ROLE_DECODE)
	notifications.await(t, `(?s)Ready:true.*Ready:true`)
	for i := range uint32(2) {
		handle, pages := decide.Handle(i+1), []kv.PoolTable{{PageTable: kv.PageTable{Pages: []uint32{i}}}}
		noError(t, prefill.Send(decide.Open{Handle: handle, Room: uint64(handle), Length: 4, Limit: 5 * time.Minute}))
		noError(t, prefill.Send(decide.Chunk{Handle: handle, Tokens: 4, Pages: pages, Last: true}))
	}
	time.Sleep(300 * time.Millisecond) // let the engine go idle, so that only the reload can wake it
	if strings.Contains(p.log.String(), "engine attached") {
		t.Errorf("the invalid file changed the log level:\n%s", &p.log)
	}

	configure("stall-after: 7ms\nstalled-share: 1\ndrain-delay: 10ms\ndrain-timeout: 200ms\ncluster: other")
	noError(t, p.Process.Signal(syscall.SIGHUP))
	p.log.await(t, `settings reloaded.*stall-after=7ms.*log-level=info`)
	p.log.await(t, `need a restart.*\["cluster"\]`)
	notifications.await(t, `Handle:2.*for at least 7ms`)

	noError(t, p.Process.Signal(syscall.SIGTERM))
	p.notified.await(t, "restart to apply clusterSTOPPING=1")
	p.log.await(t, `node draining.*0\.01\b.*0\.2\b`)
	notifications.await(t, `Handle:1.*drain`)
	p.awaitSuccess(t)
}

func TestAHangupDoesNotRereadSettingsFromAPipe(t *testing.T) {
	pipe := t.TempDir() + "/pipe"
	noError(t, syscall.Mkfifo(pipe, 0o600))
	p := supervise(t, "", nil, "run", "--bind=127.0.0.1:0", "--config", pipe)
	go func() { _ = os.WriteFile(pipe, []byte("name: piped"), 0) }()
	p.log.await(t, "node started.*piped")
	noError(t, p.Process.Signal(syscall.SIGHUP))
	p.log.await(t, "settings not reloaded.*want a regular file")
}

func TestLeaveEndsTheProgramWithSuccess(t *testing.T) {
	p := supervise(t, "", nil, "run", "--bind", "127.0.0.1:0")
	if code, _, stderr := kvferry("leave", "--address", p.httpAddress(t)); code != 0 {
		t.Errorf("leave: exit code %d: %s", code, stderr)
	}
	p.awaitSuccess(t)
}

func TestAFrozenPeerDoesNotFailAShutdown(t *testing.T) {
	a := supervise(t, "", nil, "run", "--bind", "127.0.0.1:0")
	b := supervise(t, "", nil, "run", "--bind", "127.0.0.1:0", "--drain-timeout", "100ms", "--link-keep-open", "--join", a.log.await(t, `"gossip": "(.*?)"`))
	link(t, a, b)
	freeze.Process(t, a.Process.Pid)
	noError(t, b.Process.Signal(syscall.SIGTERM))
	b.awaitSuccess(t)
}

func TestADrivenNodeIgnoresTheEnvironment(t *testing.T) {
	for flag, serves := range map[string]bool{"--name=a": false, "--http=auto": true} {
		p := supervise(t, "", []string{"KVFERRY_CONFIG=missing", "KVFERRY_PROVIDERS=none", "KVFERRY_HTTP=127.0.0.1:0"}, "run", "--drive", "--bind=127.0.0.1:0", flag)
		p.awaitSuccess(t) // its standard input is empty
		if strings.Contains(p.log.String(), "serving HTTP") != serves || p.notified.String() != "" {
			t.Errorf("%s: want HTTP %v and no notifications, got %q and:\n%s", flag, serves, &p.notified, &p.log)
		}
	}
}

func TestConfigCommands(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	defer taken.Close()
	t.Chdir(t.TempDir())
	_, example, _ := kvferry("config", "example")
	noError(t, os.WriteFile("good", fmt.Appendf(nil, "bind: %s\n%s", taken.Addr(), example), 0o600))
	noError(t, os.WriteFile("bad", []byte("bind: 127.0.0.1:0\nchecksum: some\nnmae: a"), 0o600))
	const problems = "1 2 problems in the settings:\n  bad:2: checksum: got \"some\", want off, sampled or full\n  bad:3: nmae: unknown key: did you mean name?"
	for command, want := range map[string]string{
		"config check good":              "0 good: ok",
		"config check bad":               problems,
		"run --config bad":               problems,
		"config print bad":               "1 bad:3: nmae",
		"config print good --name a":     `0 name: "a"`,
		"config check good --config bad": "1 FILE: got",
		"config chek good":               "1 unknown command",
		"run --stall-after 5":            `1 --stall-after: got "5", want a duration`,
		"run --jion a":                   "1 unknown flag: --jion: did you mean --join?",
	} {
		if code, stdout, stderr := kvferry(strings.Fields(command)...); !strings.HasPrefix(fmt.Sprint(code, " ", stdout, stderr), want) {
			t.Errorf("%s: got %d %s%s, want %s", command, code, stdout, stderr, want)
		}
	}
	_, printed, _ := kvferry("config", "print", "good", "-o", "json")
	checkOutput(t, "kvferry config print -o json", printed)
}
