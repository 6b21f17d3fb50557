package processes

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/internal/certs"
	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/freeze"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/ports"
)

// The hosts of twoServers.
const prefillHost, decodeHost = 0, 1

const (
	mtuAdvice      = "the MTU is the likely cause"
	firewallAdvice = "open that port in the firewall"
)

// twoServers has a prefill instance with TP 2 on one host and a decode instance with TP 4 on another, with a node for each rank.
type twoServers struct {
	*segment
	ranks [2][]*driven // by host
}

func newTwoServers(t *testing.T) *twoServers {
	s := &twoServers{segment: newSegment(t, 2)}
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("there is no nft: install nftables")
	}
	for host, name := range s.names {
		output(t, "ip", "-n", name, "link", "set", "eth0", "gso_max_segs", "1") // otherwise a veth carries many segments as one packet
		s.nft(host, "add table ip faults; add chain ip faults in { type filter hook input priority 0 ; }")
	}
	t.Cleanup(func() {
		for _, n := range slices.Concat(s.ranks[:]...) {
			if t.Failed() {
				t.Log(n.log.all())
			}
		}
	})
	return s
}

func (s *twoServers) nft(host int, commands string) {
	s.t.Helper()
	output(s.t, "ip", "netns", "exec", s.names[host], "nft", commands)
}

// lose drops the packets from the other host that match a rule of nft.
func (s *twoServers) lose(rule string, towards ...int) {
	for _, host := range towards {
		s.nft(host, "add rule ip faults in iifname eth0 "+rule+" drop")
	}
}

// largePackets matches what an overlay with an MTU of 1,450 bytes drops.
const largePackets = "ip length gt 1450"

func (s *twoServers) repair() {
	for host := range s.names {
		s.nft(host, "flush chain ip faults in")
	}
}

// start starts all ranks. Their model has enough layers that no description fits a packet.
func (s *twoServers) start(args ...string) {
	const layers = 80
	path, err := program()
	if err != nil {
		s.t.Fatal(err)
	}
	for host, in := range []struct {
		role, name string
		tp         int
	}{{agent.Prefill, "p", 2}, {agent.Decode, "d", 4}} {
		d := kv.Deployment{Model: harness.ModelOf(layers, 8, 64), TP: in.tp, PP: 1, DP: 1, PageTokens: 16, Layout: kv.NHD, MetaRows: 64, MetaRowBytes: 64}
		for rank := range in.tp {
			engine := agent.EngineSpec{Role: in.role, Instance: in.name, Rank: kv.Rank{TP: rank}, Deployment: &d, Pages: 64}
			flags := []string{"--providers", "tcp", "--bind", fmt.Sprintf("%s:%d", s.addresses[host], 7000+10*rank),
				"--join", s.addresses[prefillHost] + ":7000", "--http", fmt.Sprint("127.0.0.1:", 8000+rank)}
			s.ranks[host] = append(s.ranks[host], driveEngine(s.t, path, s.names[host], fmt.Sprint(in.name, rank), engine, append(flags, args...)...))
		}
	}
}

// pairs returns the output of "kvferry pairs" on a host, in one line.
func (s *twoServers) pairs(host int) string {
	path, _ := program() // start has built it
	out, _ := exec.Command("ip", "netns", "exec", s.names[host], path, "pairs", "--address", "127.0.0.1:8000").CombinedOutput()
	return strings.Join(strings.Fields(string(out)), " ")
}

func certificateFlags(t *testing.T) (flags []string) {
	end := time.Now().Add(24 * time.Hour)
	ca, err := certs.NewCA(end)
	if err != nil {
		t.Fatal(err)
	}
	node, err := certs.Issue(ca, certs.Request{Name: "node", NotAfter: end})
	if err != nil {
		t.Fatal(err)
	}
	for flag, content := range map[string][]byte{"--tls-ca": ca.Cert, "--tls-cert": node.Cert, "--tls-key": node.Key} {
		file := filepath.Join(t.TempDir(), "pem")
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		flags = append(flags, flag, file)
	}
	return flags
}

// awaitPairs waits until "kvferry pairs" on a host has a text.
func (s *twoServers) awaitPairs(host int, text string) {
	s.t.Helper()
	for stop := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		out := s.pairs(host)
		if strings.Contains(out, text) {
			return
		}
		if time.Now().After(stop) {
			s.t.Fatalf("kvferry pairs on host %d: got %s, want %q in it", host, out, text)
		}
	}
}

const readyPair = "p d ready"

// awaitMTU waits until the log and "kvferry pairs" have a text about the MTU on both hosts.
func (s *twoServers) awaitMTU(text string) {
	s.t.Helper()
	for host, ranks := range s.ranks {
		awaitLog(s.t, ranks[0].log, text)
		s.awaitPairs(host, text)
	}
}

// wantNo fails the test if a node has logged a text, or "kvferry pairs" has it.
func (s *twoServers) wantNo(text string) {
	s.t.Helper()
	for host, ranks := range s.ranks {
		for _, n := range ranks {
			if lines := n.log.lines(text); len(lines) > 0 {
				s.t.Errorf("%s logs %s", n.name, lines[0])
			}
		}
		if out := s.pairs(host); strings.Contains(out, text) {
			s.t.Errorf("kvferry pairs on host %d says %s", host, out)
		}
	}
}

// engineWait is how long SGLang lets a request wait for the other server.
const engineWait = 5 * time.Minute

// request opens rooms on all ranks, and returns the channels that get their ends.
func (s *twoServers) request(first, rooms uint64, wait time.Duration) (ends []chan agent.Event) {
	for room := first; room < first+rooms; room++ {
		for _, n := range slices.Concat(s.ranks[:]...) {
			ends = append(ends, n.open(room, "p", 64, wait))
		}
	}
	return ends
}

// outcomes waits for the ends of rooms, and counts those that are complete and those that stay open.
func outcomes(t *testing.T, ends []chan agent.Event, wait time.Duration) (complete, open int) {
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	for _, end := range ends {
		select {
		case e := <-end:
			if e.Wrong.Bytes > 0 {
				t.Errorf("room %d has %d wrong bytes", e.Room, e.Wrong.Bytes)
			}
			if e.OK {
				complete++
			}
		case <-ctx.Done():
			open += 1 - len(end)
		}
	}
	return complete, open
}

// serves fails the test unless a request completes.
func (s *twoServers) serves(room uint64) {
	s.t.Helper()
	ends := s.request(room, 1, engineWait)
	if complete, _ := outcomes(s.t, ends, time.Minute); complete < len(ends) {
		s.t.Fatalf("room %d is complete on %d of %d ranks", room, complete, len(ends))
	}
}

// With a key the handshakes pass, and the descriptions are lost. With certificates the handshakes are lost.
func TestAWrongMTUFromTheStartIsNamed(t *testing.T) {
	extent.Long(t, "waits for the nodes to test their packets")
	for name, c := range map[string]struct {
		hasCertificates bool
		towards         []int
	}{
		"key":                   {false, []int{prefillHost, decodeHost}},
		"key, one way":          {false, []int{decodeHost}},
		"certificates":          {true, []int{prefillHost, decodeHost}},
		"certificates, one way": {true, []int{decodeHost}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTwoServers(t)
			s.lose(largePackets, c.towards...)
			var flags []string
			if c.hasCertificates {
				flags = certificateFlags(t)
			}
			s.start(flags...)
			s.awaitMTU(mtuAdvice)
			s.wantNo(firewallAdvice)
			s.repair()
			s.awaitPairs(prefillHost, readyPair)
			s.serves(1)
		})
	}
}

// Prefill keeps a request's pages until it hears from decode, which takes a new connection.
func TestAWrongMTUAfterPairingEndsAllRequests(t *testing.T) {
	extent.Rare(t, "waits until the nodes give up their links")
	t.Parallel()
	s := newTwoServers(t)
	s.start()
	s.awaitPairs(prefillHost, readyPair)
	time.Sleep(10 * time.Second) // unused connections close
	s.lose(largePackets, decodeHost)
	if complete, open := outcomes(t, s.request(1, 8, engineWait), 75*time.Second); complete > 0 || open > 0 {
		t.Errorf("got %d complete and %d open rooms, want only failed ones", complete, open)
	}
	s.awaitMTU("MTU") // the data connections name it, whether or not a message is lost
	s.wantNo(firewallAdvice)
}

func TestAClosedPortIsNotTakenForAWrongMTU(t *testing.T) {
	extent.Long(t, "waits for the nodes to check their addresses")
	t.Parallel()
	s := newTwoServers(t)
	s.lose("tcp dport 7001", decodeHost)
	s.start()
	awaitLog(t, s.ranks[prefillHost][0].log, firewallAdvice)
	awaitLog(t, s.ranks[decodeHost][0].log, firewallAdvice)
	s.wantNo("MTU")
}

// Each fault makes the links suspect, and passes by itself.
func TestAPassingFaultGetsNoAdvice(t *testing.T) {
	extent.Long(t, "waits for faults of several seconds")
	const lasts = 7 * time.Second // longer than a test of the packets
	for name, fault := range map[string]func(*twoServers){
		"a silent network": func(s *twoServers) {
			s.lose("", prefillHost, decodeHost)
			time.Sleep(lasts)
			s.repair()
		},
		"silent TCP": func(s *twoServers) {
			s.lose("tcp flags != syn", decodeHost) // new connections seem to open
			time.Sleep(lasts + 3*time.Second)      // a test of the packets begins when a connection has broken
			s.repair()
		},
		"a frozen node": func(s *twoServers) {
			pid := s.ranks[decodeHost][0].PID
			freeze.Process(s.t, pid)
			time.Sleep(lasts)
			_ = syscall.Kill(pid, syscall.SIGCONT) // if it fails, so does the next request
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTwoServers(t)
			s.start()
			s.awaitPairs(prefillHost, readyPair)
			s.serves(1)
			fault(s)
			awaitLog(t, s.ranks[prefillHost][0].log, "link suspect")
			s.serves(2)
			time.Sleep(lasts) // a check that has begun may still end with advice
			s.wantNo("MTU")
			s.wantNo(firewallAdvice)
		})
	}
}

// latePort returns the address of a port that passes each connection on to another after a delay.
func latePort(t *testing.T, to string, delay time.Duration) string {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = port.Close() })
	pass := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", to)
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(server, client)
			_ = server.Close()
		}()
		_, _ = io.Copy(client, server)
	}
	go func() {
		for client, err := port.Accept(); err == nil; client, err = port.Accept() {
			time.AfterFunc(delay, func() { pass(client) })
		}
	}()
	return port.Addr().String()
}

// A node answers gossip at once, but takes seconds for each connection to its actor port, as in a mass start.
func TestALateNodeGetsNoAdvice(t *testing.T) {
	extent.Long(t, "waits for late connections")
	t.Parallel()
	const delay = 3 * time.Second
	gossip := ports.Free(t, 5)
	late := serve(t, nil, agent.Decode, "late", "--providers", "tcp", "--bind", ports.Address(gossip),
		"--advertise-actors", latePort(t, ports.Address(gossip+1), delay))
	other := serve(t, nil, agent.Prefill, "other", "--providers", "tcp", "--bind", "127.0.0.1:0", "--join", late.address)
	awaitLog(t, other.logged, "\tpaired\t")
	time.Sleep(2 * delay) // a check that has begun may still end with advice
	for _, n := range []*running{late, other} {
		if lines := slices.Concat(n.lines("MTU"), n.lines(firewallAdvice)); len(lines) > 0 {
			t.Errorf("got %s, want no advice", lines)
		}
	}
}
