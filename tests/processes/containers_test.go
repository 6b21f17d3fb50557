package processes

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvferry/cmd/lab/agent"
)

// inside returns a command prefix that runs a program in a network namespace.
func inside(namespace string, more ...string) []string {
	return append([]string{"ip", "netns", "exec", namespace}, more...)
}

// Nodes reach each other by IPv6 literals, by IPv6-only names, and by IPv4 on a dual-stack port. A node
// joined through four spellings of its address is still one member.
func TestNodesReachEachOtherByIPv6AndByName(t *testing.T) {
	if l, err := net.Listen("tcp", "[::1]:0"); err != nil || l.Close() != nil {
		t.Skipf("no IPv6 on loopback: %v", err)
	}
	t.Run("loopback", func(t *testing.T) {
		a := serve(t, nil, agent.Prefill, "a", "--bind", "[::1]:0")
		b := serve(t, nil, agent.Decode, "b", "--bind", "[::1]:0", "--providers", "tcp", "--join", a.address)
		awaitLog(t, b.logged, "link up", `"a#`, `"tcp"`)
		if !strings.HasPrefix(b.address, "[::1]:") {
			t.Errorf("the node's address is %s, want brackets", b.address)
		}
	})
	names, addresses := namespaces(t)
	for i, ns := range names {
		device := strings.Fields(output(t, "ip", "-n", ns, "-o", "link", "show", "type", "veth"))[1]
		device, _, _ = strings.Cut(strings.TrimSuffix(device, ":"), "@")
		output(t, "ip", "-n", ns, "addr", "add", []string{"fd07::1/64", "fd07::2/64"}[i], "dev", device, "nodad")
		etc := filepath.Join("/etc/netns", ns) // ip mounts these files over /etc inside the namespace
		if err := os.MkdirAll(etc, 0o755); err != nil {
			t.Skip(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(etc) })
		if err := os.WriteFile(filepath.Join(etc, "hosts"), []byte("fd07::1 six-a\nfd07::2 six-b\n"), 0o644); err != nil {
			t.Skip(err)
		}
	}
	a := serve(t, inside(names[0]), agent.Prefill, "a", "--bind", "[::]:7946", "--advertise", "six-a")
	b := serve(t, inside(names[1]), agent.Decode, "b", "--bind", "[::]:7946", "--advertise", "six-b",
		"--join", "six-a,[fd07:0::1]:7946,fd07::1,"+addresses[0]+":7946")
	c := serve(t, inside(names[1]), agent.Decode, "c", "--bind", "[::]:7956", "--join", addresses[0])
	for peer, l := range map[string]*running{`"a#`: b, `"b#`: a, `"c#`: a} {
		awaitLog(t, l.logged, "link up", peer)
	}
	awaitLog(t, c.logged, "link up", `"a#`)
	if a.address != "[fd07::1]:7946" || b.address != "[fd07::2]:7946" {
		t.Errorf("the nodes' addresses are %s and %s", a.address, b.address)
	}
	time.Sleep(time.Second)
	for _, l := range []*running{a, b} {
		if n := len(l.lines("member up")); n != 2 {
			t.Errorf("%d members came up, want 2:\n%s", n, l.all())
		}
	}
}

func output(t *testing.T, command ...string) string {
	t.Helper()
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		t.Skipf("%s: %v: %s", strings.Join(command, " "), err, out)
	}
	return string(out)
}

// The host's first address belongs to a container bridge that other hosts cannot reach. A node bound
// to all addresses advertises the one that reaches its seed. Without a seed it refuses to start, and
// names the setting.
func TestANodeBehindABridgeAdvertisesAReachableAddress(t *testing.T) {
	names, addresses := namespaces(t)
	for _, ns := range names {
		output(t, "ip", "-n", ns, "addr", "add", "172.17.0.1/16", "dev", "lo") // lo is listed first
	}
	a := serve(t, inside(names[0]), agent.Prefill, "a", "--bind", "0.0.0.0:7946", "--advertise", addresses[0])
	b := serve(t, inside(names[1]), agent.Decode, "b", "--bind", "0.0.0.0:7946", "--join", addresses[0])
	awaitLog(t, a.logged, "link up", `"b#`)
	if b.address != addresses[1]+":7946" {
		t.Errorf("the node advertises %s, want %s", b.address, addresses[1])
	}
	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	command := append(inside(names[1]), path, "run", "--name", "c", "--bind", "0.0.0.0:7956")
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "advertise") || !strings.Contains(string(out), addresses[1]) {
		t.Errorf("the node exited with %v and %s, want the setting and the addresses", err, out)
	}
}

// Two nodes share a host and a network but are otherwise isolated, like containers. They try shared
// memory. If that fails, they log the reason once and use the next provider. A node without another
// provider is rejected with a reason.
func TestIsolatedNodesOfOneHostFindAProvider(t *testing.T) {
	key := commonKey(t) // in a user namespace, a node has another user's number, and so would make another key
	a := serve(t, nil, agent.Prefill, "a", "--bind", "127.0.0.1:0", "--gossip-key-file", key)
	for name, before := range map[string][]string{
		"ipc":  {"unshare", "--ipc"},
		"pid":  {"unshare", "--pid", "--fork", "--kill-child", "--mount-proc"},
		"user": {"unshare", "--user", "--map-root-user"},
		"shm":  {"unshare", "--mount", "sh", "-c", `mount -t tmpfs -o size=64k tmpfs /dev/shm && exec "$0" "$@"`},
	} {
		t.Run(name, func(t *testing.T) {
			output(t, append(before[:len(before):len(before)], "true")...)
			b := serve(t, before, agent.Decode, name, "--bind", "127.0.0.1:0", "--join", a.address, "--gossip-key-file", key)
			awaitLog(t, b.logged, "link up", `"a#`)
			up := b.lines("link up")[0]
			why := append(b.lines("does not reach"), a.lines("does not reach", `"`+name+"#")...)
			if !strings.Contains(up, `"shm"`) && len(why) == 0 {
				t.Errorf("no node logs why shm is not used: %s", up)
			}
			t.Log(up, why)
		})
	}
	t.Run("shm only", func(t *testing.T) {
		names, addresses := namespaces(t)
		a := serve(t, inside(names[0]), agent.Prefill, "a", "--bind", addresses[0]+":7946")
		b := serve(t, inside(names[1]), agent.Decode, "b", "--bind", addresses[1]+":7946", "--providers", "shm", "--join", addresses[0])
		awaitLog(t, b.logged, "no common provider connects the two nodes", `"a#`, `"shm"`)
		if len(a.lines("link up")) > 0 || len(a.lines("does not reach", "another network namespace")) != 1 {
			t.Errorf("want no link, and one log line with the reason:\n%s", a.all())
		}
	})
}
