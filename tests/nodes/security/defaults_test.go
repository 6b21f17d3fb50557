//go:build linux && !kvferry_portable

package security

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/node/nodetest"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/ports"
)

const ownKeyFile = "kvferry-%d/gossip.key"

var bothVariables = []string{"KVFERRY_GOSSIP_KEY_FILE", "KVFERRY_CONTACT_NETWORKS on both roles"}

// moveTo gives the nodes that start next the /tmp of another host or user, with a key of its own.
func (f *fixture) moveTo(host string) {
	f.check(f.kvferry("keygen " + host + "-keys"))
	path := filepath.Join(host, fmt.Sprintf(ownKeyFile, os.Getuid()))
	f.check(os.MkdirAll(filepath.Join(f.dir, filepath.Dir(path)), 0o700))
	f.write(path, f.read(host+"-keys/gossip.key"))
	f.Setenv("TMPDIR", filepath.Join(f.dir, host))
}

func (f *fixture) expectRemedy(where, text string, words ...string) {
	f.Helper()
	for _, want := range slices.Concat(bothVariables, words) {
		if !strings.Contains(text, want) {
			f.Errorf("%s: got %q, want %q in it", where, text, want)
		}
	}
}

func (f *fixture) expectNoBlame(members ...member) {
	f.Helper()
	for _, m := range members {
		log := strings.ToLower(fmt.Sprint(m.logs.Filter(isComplaint).All()))
		if strings.Contains(log, "crypt") || strings.Contains(log, "different gossip key") {
			f.Errorf("%s blames a key that nobody has set:\n%s", m.Self(), log)
		}
	}
}

func TestNodesOfOneUserOnOneHostNeedNoSetting(t *testing.T) {
	f := newFixture(t)
	t.Setenv("TMPDIR", f.dir)
	f.pair(node.Config{Name: "a"}, node.Config{Name: "b"})
	f.healthy()
	path := fmt.Sprintf(ownKeyFile, os.Getuid())
	for name, want := range map[string]os.FileMode{path: 0o600, filepath.Dir(path): 0o700} {
		if info, err := os.Stat(filepath.Join(f.dir, name)); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: got %v, %v, want the mode %v", name, info, err, want)
		}
	}
	if got := [2]string{f.reaches(nil, f.a), f.reaches(f.proving(f.read(path)), f.a)}; got != [2]string{"", "actors queries"} {
		t.Errorf("plain text and the file's key reach %q", got)
	}
	if complaints := f.a.logs.Filter(isComplaint).All(); len(complaints) > 0 {
		t.Error(complaints)
	}
}

// Each set-up that stops meeting says what to do, on both sides.
func TestAStrangerCannotJoinAndIsToldTheRemedy(t *testing.T) {
	open := []string{"127.0.0.1"}
	for name, c := range map[string]struct{ seed, joiner []string }{
		"another user or host": {},
		"a joiner with no key": {joiner: open},
		"a seed with no key":   {seed: open},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.moveTo("here")
			seed := f.start(node.Config{Name: "seed", ContactNetworks: c.seed})
			f.p = f.attach(seed, "p")
			f.moveTo("there")
			joiner := f.start(node.Config{
				Name: "joiner", ContactNetworks: c.joiner, Timing: node.GossipTiming{Rejoin: 50 * time.Millisecond}, Rooms: node.RoomLimits{Wait: 2 * time.Second},
			})
			decode, err := joiner.AttachDecode(f.ctx, node.EngineConfig{Instance: "d", Layout: harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)})
			f.check(err)

			_, err = decode.Transfer(f.ctx, node.ReceiveRequest{Room: 1, Prefill: "p", Length: tokens}, nil)
			f.expectRemedy("the request", fmt.Sprint(err))
			soon, cancel := context.WithTimeout(f.ctx, time.Millisecond)
			defer cancel()
			f.expectRemedy("WaitPaired", fmt.Sprint(joiner.WaitPaired(soon, "p", "d")))

			for _, m := range []member{seed, joiner} {
				f.eventually("an error in the log", func() bool { return m.logs.FilterLevelExact(zap.ErrorLevel).Len() > 0 })
				errors := m.logs.FilterLevelExact(zap.ErrorLevel).All()
				if len(errors) != 1 || len(m.Members()) != 1 {
					t.Fatalf("%s has the errors %v and the members %v, want one of each", m.Self(), errors, m.Members())
				}
				f.expectRemedy("the log", errors[0].Message)
				f.expectRemedy("preflight", oneLine(f.kvferry("preflight --address "+m.HTTPAddress())))
			}
			if c.joiner == nil {
				f.expectRemedy("the log", fmt.Sprint(joiner.logs.FilterLevelExact(zap.ErrorLevel).All()), "with neither", "restart them together", "writable")
			}
			f.expectNoBlame(seed, joiner)
		})
	}
}

// As while the servers of one host are updated.
func TestPreflightFailsOnASeedThatRefusesAWorkingPair(t *testing.T) {
	f := newFixture(t)
	f.moveTo("before")
	left := f.start(node.Config{Name: "left"})
	f.nodes = nil
	defer left.Close(f.ctx)
	f.moveTo("after")
	f.pair(node.Config{Name: "a"}, node.Config{Name: "b"})
	f.check(f.kvferry("preflight --address " + f.a.HTTPAddress()))
	f.expectRemedy("join", oneLine(f.kvferry("join "+left.GossipAddress()+" --address "+f.a.HTTPAddress())))
	f.eventually("the error", func() bool { return f.a.logged("another node refuses this one") > 0 })
	f.expectRemedy("preflight", oneLine(f.kvferry("preflight --address "+f.a.HTTPAddress())), left.GossipAddress())
	f.healthy()
}

// Each server of a host has all others as its seeds, also those of another cluster.
func TestAnotherClusterOnTheHostFailsNoPreflight(t *testing.T) {
	besideAnotherCluster(t, "127.0.0.1:0")
}

func TestAnotherClusterAtTheHostsOwnAddressFailsNoPreflight(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}
	if out, err := exec.Command("ip", "address", "add", "10.8.0.1/24", "dev", "lo").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	besideAnotherCluster(t, "10.8.0.1:0")
}

func besideAnotherCluster(t *testing.T, bind string) {
	f := newFixture(t)
	t.Setenv("TMPDIR", f.dir)
	other := f.start(node.Config{Name: "other", Cluster: "other", Bind: bind})
	f.nodes = nil
	defer other.Close(f.ctx)
	f.pair(node.Config{Name: "a", Bind: bind}, node.Config{Name: "b", Bind: bind})
	for range 2 { // one closed connection never counts as a refusal
		_ = f.kvferry("join " + other.GossipAddress() + " --address " + f.a.HTTPAddress())
	}
	f.check(f.kvferry("preflight --address " + f.a.HTTPAddress()))
	if errors := f.a.logs.FilterLevelExact(zap.ErrorLevel).All(); len(errors) > 0 {
		t.Error(errors)
	}
}

func TestAKeyThatOthersCouldHaveWrittenIsNotUsed(t *testing.T) {
	for name, spoil := range map[string]func(folder string) error{
		"open to others": func(folder string) error { return os.Chmod(folder, 0o777) },
		"a link": func(folder string) error {
			if err := os.Rename(folder, folder+".real"); err != nil {
				return err
			}
			return os.Symlink(folder+".real", folder)
		},
		"of another user": func(folder string) error { return os.Chown(folder, os.Getuid()+1, -1) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.moveTo("here")
			if err := spoil(filepath.Join(f.dir, "here", filepath.Dir(fmt.Sprintf(ownKeyFile, os.Getuid())))); err != nil {
				t.Skipf("needs root: %v", err)
			}
			f.pair(node.Config{Name: "a"}, node.Config{Name: "b"}) // the nodes of one process still meet
			if got := f.reaches(f.proving(f.read("here-keys/gossip.key")), f.a); got != "" || f.a.logged("set TMPDIR") != 1 {
				t.Errorf("the planted key reaches %q, and the log is %v", got, f.a.logs.All())
			}
		})
	}
}

func TestProcessesThatStartAtOnceShareOneKey(t *testing.T) {
	f := newFixture(t)
	self, err := os.Executable()
	f.check(err)
	t.Setenv("TMPDIR", t.TempDir())
	address := ports.Address(ports.Free(t, 4))
	const processes = 4
	running, stop := context.WithCancel(f.ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer stop()
	for i := range processes {
		c := exec.CommandContext(running, self, "run", fmt.Sprint("--name=n", i), "--bind=127.0.0.1:0", "--http=off", "--providers=tcp", "--join="+address)
		c.Env = []string{asProgram + "=1", "TMPDIR=" + os.TempDir()}
		all.Go(func() { _ = c.Run() })
	}
	last := f.start(node.Config{Name: "last", Bind: address})
	f.eventually("all to meet", func() bool { return len(last.Members()) == processes+1 })
}

func TestSimulatedNodesWriteNoFile(t *testing.T) {
	folder := t.TempDir()
	t.Setenv("TMPDIR", folder)
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) { c.Prefill(node.EngineConfig{Model: "llama-3.1-8b", Pages: 4}) })
	if files, err := os.ReadDir(folder); err != nil || len(files) > 0 {
		t.Errorf("got %v, %v, want no file", files, err)
	}
}

// inOwnNetwork runs a test again in a new network namespace, and reports whether the caller is that run. All of 10.9.0.0/16 is
// local there, but on no interface. A connection comes from the address that it goes to.
func inOwnNetwork(t *testing.T) bool {
	const marker = "SECURITY_TEST_IN_NAMESPACE"
	if os.Getenv(marker) != "" {
		return true
	}
	run := func(command ...string) ([]byte, error) {
		c := exec.CommandContext(t.Context(), "sh", append([]string{"-ec", `ip link set lo up; ip route add local 10.9.0.0/16 dev lo; exec "$@"`, "sh"}, command...)...)
		c.Env = append(os.Environ(), marker+"=1")
		c.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
			UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}, GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
		}
		return c.CombinedOutput()
	}
	if out, err := run("true"); err != nil {
		t.Skipf("needs user namespaces and iproute2: %v: %s", err, out)
	}
	if out, err := run(os.Args[0], "-test.run=^"+t.Name()+"$"); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
	return false
}

func TestNetworksInPlaceOfAKeyAdmitOnlyThemselves(t *testing.T) {
	t.Parallel()
	if !inOwnNetwork(t) {
		return
	}
	const inside, outside = "10.9.0.1", "10.9.7.1"
	neither := func(c *node.Config) { c.Certificates, c.GossipKeyFile = nil, "" }
	for name, c := range map[string]struct {
		option     func(*node.Config)
		client     string
		isAdmitted bool
	}{
		"inside":                     {neither, inside, true},
		"this host":                  {neither, "127.0.0.1", true},
		"outside":                    {neither, outside, false},
		"outside, with a key":        {keyAlone, outside, true},
		"outside, with certificates": {func(c *node.Config) { c.GossipKeyFile = "" }, outside, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.check(f.kvferry("keygen keys --node a,b"))
			a, b := f.config("keys/a", c.option), f.config("keys/b", c.option)
			a.Bind, a.ContactNetworks = c.client+":0", []string{"10.9.0.0/24"}
			b.Bind, b.ContactNetworks = c.client+":0", []string{"10.9.0.0/16"}
			if c.isAdmitted {
				f.pair(a, b)
				f.healthy()
				return
			}
			f.a, f.b = f.start(a), f.start(b)
			f.eventually("the remedy", func() bool { return f.b.logged("another node refuses this one") > 0 })
			warnings := f.a.logs.FilterMessageSnippet("refusing a host outside").All()
			if len(warnings) != 1 || warnings[0].ContextMap()["host"] != outside {
				t.Errorf("got the warnings %v, want one with the host", warnings)
			}
			if got := f.reaches(nil, f.a); got != "" || len(f.a.Members()) != 1 {
				t.Errorf("the host reaches %q, and the members are %v", got, f.a.Members())
			}
			f.expectNoBlame(f.a, f.b)
		})
	}
}
