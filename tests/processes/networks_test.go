package processes

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/harness"
)

// driveAt starts a node with an engine and explicit flags.
func (s *segment) driveAt(namespace, name string, prefill bool, args ...string) *driven {
	s.t.Helper()
	return drive(s.t, namespace, name, prefill, kv.Deployment{Model: harness.ModelOf(1, 1, 64), PageTokens: 16, Layout: kv.NHD}, 256,
		append([]string{"--providers", "tcp"}, args...)...)
}

// behind creates a host behind NAT on host i. External ports 17946 to 17948 map to 7946 to 7948.
func (s *segment) behind(i int) (namespace string) {
	s.t.Helper()
	if _, err := exec.LookPath("nft"); err != nil {
		s.t.Skip("there is no nft: install nftables")
	}
	namespace = fmt.Sprintf("kvs%d-behind", s.id)
	run := func(line string) {
		s.t.Helper()
		args := strings.Fields(line)
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			s.t.Skipf("%s: %v: %s", line, err, out)
		}
	}
	run("ip netns add " + namespace)
	s.t.Cleanup(func() { _ = s.ip("netns", "del", namespace) })
	in := "ip netns exec " + s.names[i] + " "
	run("ip -n " + namespace + " link add eth0 type veth peer name inner netns " + s.names[i])
	run("ip -n " + namespace + " addr add 10.240.0.2/24 dev eth0")
	run("ip -n " + namespace + " link set eth0 up")
	run("ip -n " + namespace + " link set lo up")
	run("ip -n " + s.names[i] + " addr add 10.240.0.1/24 dev inner")
	run("ip -n " + s.names[i] + " link set inner up")
	run("ip -n " + namespace + " route add default via 10.240.0.1")
	run(in + "sysctl -qw net.ipv4.ip_forward=1")
	run(in + "nft add table ip nat")
	run(in + "nft add chain ip nat pre { type nat hook prerouting priority -100 ; }")
	run(in + "nft add chain ip nat post { type nat hook postrouting priority 100 ; }")
	run(in + "nft add rule ip nat post oifname eth0 masquerade")
	run(in + "nft add rule ip nat pre udp dport 17946 dnat to 10.240.0.2:7946")
	for port := 7946; port <= 7948; port++ {
		run(in + fmt.Sprintf("nft add rule ip nat pre tcp dport %d dnat to 10.240.0.2:%d", 10000+port, port))
	}
	return namespace
}

// A node behind NAT is reached at its external ports, whichever side dials.
func TestANodeBehindNATIsReachedAtItsExternalPorts(t *testing.T) {
	t.Parallel()
	s := newSegment(t, 2)
	inner := s.driveAt(s.behind(0), "m", true, "--advertise", s.addresses[0]+":17946", "--advertise-actors", ":17947", "--advertise-data", ":17948")
	for i, name := range []string{"a", "z"} { // of two nodes, the one with the lower name dials
		outer := s.driveAt(s.names[1], name, false, "--bind", fmt.Sprintf("%s:%d", s.addresses[1], 8000+10*i), "--join", s.addresses[0]+":17946")
		if err := drivenRoom(inner, outer, uint64(i+1), 100, 30*time.Second); err != nil {
			t.Errorf("%v\n%s\n%s", err, inner.log.all(), outer.log.all())
		}
	}
}

// Control goes over one network, and data over another.
func TestDataHasANetworkOfItsOwn(t *testing.T) {
	t.Parallel()
	s := newSegment(t, 2)
	if err := s.ip("-n", s.names[0], "link", "add", "data0", "type", "veth", "peer", "name", "data0", "netns", s.names[1]); err != nil {
		t.Skip(err)
	}
	var nodes []*driven
	for i, name := range []string{"p", "d"} {
		address := fmt.Sprintf("10.233.0.%d", i+1)
		for _, args := range [][]string{{"addr", "add", address + "/24", "dev", "data0"}, {"link", "set", "data0", "up"}} {
			if err := s.ip(append([]string{"-n", s.names[i]}, args...)...); err != nil {
				t.Fatal(err)
			}
		}
		nodes = append(nodes, s.driveAt(s.names[i], name, i == 0, "--bind", s.addresses[i]+":7946", "--data-address", address, "--join", s.addresses[0]))
	}
	received := func(device string) int {
		t.Helper()
		out, err := exec.Command("ip", "netns", "exec", s.names[1], "cat", "/sys/class/net/"+device+"/statistics/rx_bytes").Output()
		if err != nil {
			t.Fatal(err)
		}
		n, err := strconv.Atoi(strings.TrimSpace(string(out)))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	const tokens = 4000
	if err := drivenRoom(nodes[0], nodes[1], 1, tokens, 30*time.Second); err != nil {
		t.Fatal(err)
	}
	data, control := received("data0"), received("eth0")
	t.Logf("%d bytes over the data network, %d over the other", data, control)
	if data < tokens*64 || control > data {
		t.Errorf("%d bytes came over the data network and %d over the other, want at least %d over the first", data, control, tokens*64)
	}
}
