package contact

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/engine"
)

// network stands in for gossip and DNS, and records what they are asked.
type network struct {
	*Contacts
	logs *observer.ObservedLogs

	mu    sync.Mutex
	asked []string
	err   error
}

func newNetwork(t *testing.T, keyed bool, networks ...string) *network {
	parsed, err := ParseNetworks(networks)
	if err != nil {
		t.Fatal(err)
	}
	core, logs := observer.New(zap.WarnLevel)
	n := &network{logs: logs}
	note := func(text string) error {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.asked = append(n.asked, text)
		return n.err
	}
	n.Contacts = New(Config{
		Policy: Policy{keyed, parsed}, Log: zap.New(core),
		Join: func(to netip.AddrPort) error { return note(to.String()) },
		Lookup: func(_ context.Context, _, host string) (all []netip.Addr, _ error) {
			_ = note(host)
			for _, text := range map[string][]string{"in": {"::ffff:10.1.2.3"}, "out": {"192.0.2.1"}, "both": {"192.0.2.1", "169.254.0.9", "10.1.2.3"}}[host] {
				all = append(all, netip.MustParseAddr(text))
			}
			return all, nil
		},
	})
	return n
}

// meet returns the final result of a contact.
func (n *network) meet(address string) error {
	if err := n.Meet(address); err != nil {
		return err
	}
	synctest.Wait()
	return n.Meet(address)
}

func TestOnlyAllowedAddressesAreDialed(t *testing.T) {
	const ten = "10.0.0.0/8"
	for _, c := range []struct {
		keyed                             bool
		networks, address, asked, refusal string
	}{
		{false, "", "10.1.2.3:1", "", "KVFERRY_GOSSIP_KEY_FILE"},
		{false, "", "127.0.0.1:1", "", "KVFERRY_CONTACT_NETWORKS"},
		{false, "", "in:1", "", "KVFERRY_GOSSIP_KEY_FILE"},
		{true, "", "192.0.2.1:1", "192.0.2.1:1", ""},
		{true, "", "[fd00::1]:1", "[fd00::1]:1", ""},
		{true, "", "169.254.0.9:80", "", "link-local"},
		{true, "", "[::ffff:169.254.0.9]:80", "", "link-local"},
		{true, "", "[fe80::1%eth0]:1", "", "link-local"},
		{true, "", "[fd00::1%eth0]:1", "", "link-local"},
		{true, "", "0.0.0.0:1", "127.0.0.1:1", ""},
		{true, "", "[::ffff:0.0.0.0]:1", "127.0.0.1:1", ""},
		{true, "", "[::]:1", "[::1]:1", ""},
		{true, "", "[::%eth0]:1", "", "wildcard"},
		{false, "", "0.0.0.0:1", "", "KVFERRY_GOSSIP_KEY_FILE"},
		{true, ten, "0.0.0.0:1", "", "outside"},
		{true, "", "224.0.0.1:1", "", "multicast"},
		{true, "", "255.255.255.255:1", "", "multicast"},
		{true, "", "a b:1", "", "not host:port"},
		{true, "", "in:http", "", "not host:port"},
		{true, "", "nobody:1", "nobody", "no address"},
		{false, "0.0.0.0/0", "169.254.0.9:80", "", "link-local"},
		{false, ten, "10.1.2.3:1", "10.1.2.3:1", ""},
		{false, ten, "[::ffff:10.1.2.3]:1", "10.1.2.3:1", ""},
		{false, ten, "11.0.0.0:1", "", "outside KVFERRY_CONTACT_NETWORKS"},
		{false, ten, "127.0.0.1:1", "", "outside"},
		{true, ten, "192.0.2.1:1", "", "outside"},
		{false, ten, "in:1", "in 10.1.2.3:1", ""},
		{false, ten, "out:1", "out", "outside"},
		{false, ten, "both:1", "both 10.1.2.3:1", ""},
		{false, "10.1.2.3", "10.1.2.3:1", "10.1.2.3:1", ""},
		{false, "10.1.2.3", "10.1.2.4:1", "", "outside"},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t, c.keyed, strings.Fields(c.networks)...)
			err := n.meet(c.address)
			if asked := strings.Join(n.asked, " "); asked != c.asked || (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
				t.Errorf("%+v: got %q asked, and %v", c, asked, err)
			}
		})
	}
}

// SGLang's Rust HTTP server answers at the port that requests name, on this host or on another.
func TestTheAdviceForAFailedContactNamesJoin(t *testing.T) {
	for _, address := range []string{"127.0.0.1:1", "10.0.0.1:1"} {
		for _, failure := range []string{"connection refused", "EOF"} {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t, true)
				n.err = errors.New(failure)
				if err := n.meet(address); !strings.Contains(fmt.Sprint(err), "Rust HTTP server, set KVFERRY_JOIN") {
					t.Errorf("%s after %s: got %v, want advice that names KVFERRY_JOIN", address, failure, err)
				}
			})
		}
	}
}

// A router on prefill's host may name the wildcard to a decode server on another host, which has met prefill by its seeds.
func TestAnUnansweredWildcardFailsNoRequestThatAPairMayHave(t *testing.T) {
	for address, isVerdict := range map[string]bool{"0.0.0.0:1": false, "[::]:1": false, "[::ffff:0.0.0.0]:1": false, "127.0.0.1:1": true} {
		for _, failure := range []string{"connection refused", "EOF"} {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t, true)
				n.err = errors.New(failure)
				err := n.meet(address)
				if err == nil || (errors.Is(err, engine.ErrNoAnswer) || errors.Is(err, engine.ErrRefused)) != isVerdict {
					t.Errorf("%s after %s: got %v, want an error, and a verdict on the server: %v", address, failure, err, isVerdict)
				}
			})
		}
	}
}

func TestContactsHaveABoundedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const seconds = 100
		n, busy := newNetwork(t, true), 0
		n.err = errors.New("connection refused")
		for i := range 100 * seconds {
			if err := n.meet(fmt.Sprintf("10.0.0.1:%d", i+1)); errors.Is(err, errBusy) {
				busy++
			} else if !errors.Is(err, errNoAnswer) {
				t.Fatalf("got %v, want an error that does not say whether the port is open", err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		most := contactsAtOnce + seconds*contactsPerSecond
		if got := len(n.asked); got > most || got < most-2 || busy != 100*seconds-got {
			t.Errorf("got %d dials and %d refusals, want about %d dials", got, busy, most)
		}
		if entries, warnings := len(n.book.entries), n.logs.Len(); entries > 2*contactsPerSecond || warnings != 2 {
			t.Errorf("got %d addresses kept and %d warnings, want those of a second, and a warning a minute", entries, warnings)
		}
	})
}

func TestAnAddressIsDialedAgainOnlyAfterAWhile(t *testing.T) {
	for keep, result := range map[time.Duration]error{metKeep: nil, failedKeep: errors.New("no")} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t, true)
			n.err = result
			var dials []int
			for _, pause := range []time.Duration{0, keep - 1, 1} {
				time.Sleep(pause)
				_ = n.meet("10.0.0.1:1")
				dials = append(dials, len(n.asked))
			}
			if !slices.Equal(dials, []int{1, 1, 2}) {
				t.Errorf("after the result %v: got %v dials, want the second after %v", result, dials, keep)
			}
		})
	}
}

func TestAnAddressIsDialedAgainWhenAMemberHasGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t, true)
		_ = n.meet("10.0.0.1:1")
		n.Forget()
		if _ = n.meet("10.0.0.1:1"); len(n.asked) != 2 {
			t.Errorf("got the dials %v, want two", n.asked)
		}
	})
}

func TestBadNetworksAreRefused(t *testing.T) {
	for _, text := range []string{"", "10.0.0.0/33", "10.0.0.0/", "host", "::ffff:10.0.0.0/104", "10.0.0.1:80"} {
		if _, err := ParseNetworks([]string{text}); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("got %q, want", text)) {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestAListenerTakesOverAPortThatBecomesFree(t *testing.T) {
	held, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	core, logs := observer.New(zap.InfoLevel)
	accepted := make(chan net.Conn, 1)
	go Listen(t.Context(), held.Addr().String(), func(c net.Conn) { accepted <- c }, zap.New(core))
	await := func(text string) {
		for end := time.Now().Add(time.Minute); logs.FilterMessageSnippet(text).Len() == 0; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("no %q in %v", text, logs.All())
			}
		}
	}
	await("cannot listen")
	held.Close()
	await("listening")
	conn, err := net.Dial("tcp", held.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	(<-accepted).Close()
}

func TestOnlyARecentAnswerCountsAsMet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const address = "10.0.0.1:1"
		n := newNetwork(t, true)
		expect := func(when string, want bool) {
			if got := n.Met(address); got != want {
				t.Errorf("%s: got met %v, want %v", when, got, want)
			}
		}
		expect("before a contact", false)
		n.err = errors.New("i/o timeout")
		_ = n.meet(address)
		expect("after a failure", false)
		time.Sleep(failedKeep)
		n.err = nil
		_ = n.meet(address)
		expect("after an answer", true)
		time.Sleep(metKeep)
		expect("much later", false)
	})
}
