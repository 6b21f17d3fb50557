package contact

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/engine"
)

const (
	byName     = "in:1"
	nameServer = "192.0.2.53"
)

// newSlowNetwork returns a network whose resolver answers after a delay, with an address or with the given error.
func newSlowNetwork(t *testing.T, delay time.Duration, failure error) *network {
	n := newNetwork(t, true)
	t.Cleanup(n.Close)
	n.config.Lookup = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(delay):
		}
		if failure != nil {
			return nil, failure
		}
		return []netip.Addr{netip.MustParseAddr("10.1.2.3")}, nil
	}
	return n
}

// meetAfter returns the state of the contact after a pause.
func (n *network) meetAfter(pause time.Duration) error {
	time.Sleep(pause)
	synctest.Wait()
	return n.Meet(byName)
}

func TestASlowLookupLeadsToAContact(t *testing.T) {
	for _, delay := range []time.Duration{2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 40 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			n := newSlowNetwork(t, delay, nil)
			_ = n.Meet(byName)
			if err := n.meetAfter(delay); err != nil || !n.Met(byName) || n.logs.Len() > 0 {
				t.Errorf("after %v: got %v, the dials %v and the warnings %v, want a contact without a warning", delay, err, n.asked, n.logs.All())
			}
		})
	}
}

func TestADialAfterASlowLookupFailsNoRequestThatAPairMayHave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSlowNetwork(t, 2*lookupSlow, nil)
		n.config.Join = func(netip.AddrPort) error { return errors.New("EOF") }
		_ = n.Meet(byName)
		err := n.meetAfter(2 * lookupSlow)
		if err == nil || errors.Is(err, engine.ErrNoAnswer) || !strings.Contains(err.Error(), "same KVFERRY_GOSSIP_KEY_FILE") || n.logs.Len() > 0 {
			t.Errorf("got %v and the warnings %v, want advice, but no verdict on the server and no warning", err, n.logs.All())
		}
	})
}

func TestOnlyASlowLookupIsSaidToRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSlowNetwork(t, 2*lookupSlow, nil)
		n.config.Join = func(netip.AddrPort) error { <-t.Context().Done(); return nil }
		_ = n.Meet(byName)
		for i, step := range []struct {
			pause time.Duration
			want  error
		}{{lookupSlow - 1, nil}, {1, engine.ErrLookupRuns}, {lookupSlow, nil}} {
			if got := n.meetAfter(step.pause); !errors.Is(got, step.want) {
				t.Errorf("step %d: got %v, want %v", i, got, step.want)
			}
		}
	})
}

func TestOnlyTheWarningForAnUnmetRequestHasTheResolversError(t *testing.T) {
	for _, c := range []struct {
		delay, wait time.Duration
		failure     string
		want        error
		logged      string
	}{
		{0, 0, "no such host", engine.ErrLookupFailed, nameServer + ":53: no such host"},
		{10 * time.Second, 10 * time.Second, "i/o timeout", engine.ErrLookupFailed, nameServer + ":53: i/o timeout"},
		{10 * time.Second, 6 * time.Second, "i/o timeout", engine.ErrLookupRuns, "still runs"},
		{time.Hour, lookupWait, "", engine.ErrLookupFailed, "deadline exceeded"},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newSlowNetwork(t, c.delay, &net.DNSError{Err: c.failure, Name: "in", Server: nameServer + ":53"})
			_ = n.Meet(byName)
			err := n.meetAfter(c.wait)
			if !errors.Is(err, c.want) || errors.Is(err, engine.ErrNoAnswer) || strings.Contains(err.Error(), nameServer) || n.logs.Len() > 0 {
				t.Fatalf("%+v: got %v and the warnings %v, want neither the name server nor a warning", c, err, n.logs.All())
			}
			n.Unmet(byName, err)
			if got := fmt.Sprint(n.logs.All()[0].ContextMap()); !strings.Contains(got, c.logged) {
				t.Errorf("%+v: got the warning %s", c, got)
			}
		})
	}
}

func TestARunningAndAFailedLookupEachGetOneWarning(t *testing.T) {
	n := newNetwork(t, true)
	for range 3 {
		n.Unmet(byName, errLookupRuns)
		n.Unmet(byName, lookupError{errors.New("i/o timeout")})
	}
	if all := n.logs.All(); len(all) != 2 || !strings.Contains(fmt.Sprint(all[1].ContextMap()), "i/o timeout") {
		t.Errorf("got the warnings %v, want one of each", all)
	}
}

func TestOpenLookupsAreBoundedAndEndWithClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSlowNetwork(t, time.Hour, nil)
		running := func() (count int) {
			synctest.Wait()
			n.Contacts.mu.Lock()
			defer n.Contacts.mu.Unlock()
			for _, e := range n.book.entries {
				if e.until.IsZero() {
					count++
				}
			}
			return count
		}
		const most = contactsAtOnce + contactsPerSecond*int(lookupWait/time.Second)
		for i := range 1000 {
			time.Sleep(lookupWait / 500)
			_ = n.Meet(fmt.Sprintf("host%d:1", i))
			if got := running(); got == 0 || got > most {
				t.Fatalf("got %d open lookups, want 1 to %d", got, most)
			}
		}
		n.Close()
		if got := running(); got > 0 || len(n.asked) > 0 {
			t.Errorf("got %d open lookups and the dials %v after Close, want none", got, n.asked)
		}
	})
}
