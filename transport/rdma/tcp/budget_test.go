package tcp

import (
	"fmt"
	"net"
	"testing"
	"time"

	"kvferry/transport/rdma"
)

const extrasOfOne = connectionsWidest - connectionsPerRank

func TestTheBudgetIsWellBelowTheLimitOfOpenFiles(t *testing.T) {
	for files, want := range map[uint64]int{64: 16, 128: 32, 1024: 256, 4096: 1024, 1 << 20: 64 * extrasOfOne} {
		if got := budgetFor(files); got != want {
			t.Errorf("%d files: got %d extras, want %d", files, got, want)
		}
	}
}

// hub is a provider with sessions to several others. It dials all of them or none.
type hub struct {
	*Provider
	t     *testing.T
	dials bool
	peers map[string]*Provider
}

func newHub(t *testing.T, dials bool, budget int) *hub {
	h := &hub{Provider: listen(t, Config{DialTimeout: time.Second}), t: t, dials: dials, peers: map[string]*Provider{}}
	h.budget = budget
	return h
}

func firstSession(peer string) rdma.SessionID {
	return rdma.SessionID{Peer: peer, Generation: rdma.Generation{Number: 1}}
}

func (h *hub) connect(name string) {
	peer := listen(h.t, Config{})
	h.peers[name] = peer
	for p, c := range map[*Provider]rdma.Connection{
		h.Provider: {Session: firstSession(name), Self: "hub", Dial: h.dials, Endpoint: peer.Endpoint()},
		peer:       {Session: firstSession("hub"), Self: name, Dial: !h.dials, Endpoint: h.Endpoint()},
	} {
		if err := p.Connect(c); err != nil {
			h.t.Fatal(err)
		}
	}
	awaitEvent[rdma.Connected](h.t, h.Provider)
	awaitEvent[rdma.Connected](h.t, peer)
}

// work makes both ends of a session busy, with eight ranks.
func (h *hub) work(name string) {
	widenNow(h.Provider, firstSession(name), 8)
	widenNow(h.peers[name], firstSession("hub"), 8)
}

// lastWorked sets when a session was last busy.
func (h *hub) lastWorked(name string, ago time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.core.Sessions[name].busyAt = time.Now().Add(-ago)
}

func awaitExtras(t *testing.T, p *Provider, want int) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		p.mu.Lock()
		got := p.extras
		p.mu.Unlock()
		if got == want {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("got %d extras, want %d", got, want)
		}
	}
}

func onBothSides(t *testing.T, test func(t *testing.T, dials bool)) {
	t.Run("dialer", func(t *testing.T) { test(t, true) })
	t.Run("listener", func(t *testing.T) { test(t, false) })
}

func TestBusySessionsShareOneBudgetAndReturnIt(t *testing.T) {
	onBothSides(t, func(t *testing.T, dials bool) {
		const peers, budget = 5, 40
		h := newHub(t, dials, budget)
		for i := range peers {
			h.connect(fmt.Sprint(i))
		}
		for name := range h.peers {
			h.work(name)
		}
		awaitExtras(t, h.Provider, budget)
		time.Sleep(200 * time.Millisecond)
		stripes := 0
		h.mu.Lock()
		for _, s := range h.core.Sessions {
			stripes += len(s.conns)
		}
		h.mu.Unlock()
		if most := peers*connectionsPerRank + budget; stripes > most {
			t.Errorf("got %d stripes, want at most %d", stripes, most)
		}
		for name := range h.peers {
			h.Fence(firstSession(name))
		}
		for _, p := range h.peers {
			awaitExtras(t, p, 0)
		}
		awaitExtras(t, h.Provider, 0)
	})
}

func TestManyBusySessionsAllGetTheirFullWidth(t *testing.T) {
	onBothSides(t, func(t *testing.T, dials bool) {
		const peers, openFiles = 9, 1024
		h := newHub(t, dials, budgetFor(openFiles))
		for i := range peers {
			h.connect(fmt.Sprint(i))
			h.work(fmt.Sprint(i))
		}
		for name := range h.peers {
			awaitStripes(t, h.Provider, name, connectionsWidest)
		}
	})
}

func TestABusySessionGetsTheExtrasOfTheOneThatHasRestedLongest(t *testing.T) {
	onBothSides(t, func(t *testing.T, dials bool) {
		h := newHub(t, dials, 3*extrasOfOne)
		for name, ago := range map[string]time.Duration{"busy": -time.Hour, "rests": time.Minute, "rests longer": time.Hour} {
			h.connect(name)
			h.work(name)
			awaitStripes(t, h.Provider, name, connectionsWidest)
			h.lastWorked(name, ago)
		}
		for _, want := range []string{"rests longer", "rests"} {
			name := "in place of " + want
			h.connect(name)
			h.work(name)
			got := awaitEvent[rdma.TooWide](t, h.Provider).Session
			if got.Peer != want {
				t.Fatalf("got a renewal of %q, want one of %q", got.Peer, want)
			}
			h.lastWorked(name, -time.Hour)
			h.Fence(got)
			awaitEvent[rdma.Fenced](t, h.Provider)
			awaitStripes(t, h.Provider, name, connectionsWidest)
		}
	})
}

func TestNoSessionIsRenewedWhileAllAreBusyOrOneIsLeaving(t *testing.T) {
	now := time.Unix(1000, 0)
	busy, rests := &session{share: share{busyAt: now.Add(1 - restAfter)}}, &session{share: share{busyAt: now.Add(-restAfter)}}
	for _, c := range []struct {
		holders []*session
		want    *session
	}{
		{[]*session{busy}, nil},
		{[]*session{busy, rests}, rests},
		{[]*session{rests, {share: share{busyAt: now, leaving: true}}}, nil},
	} {
		if got := nextToRenew(now, c.holders); got != c.want {
			t.Errorf("%d holders: got %p, want %p", len(c.holders), got, c.want)
		}
	}
}

func TestAFailedExtraFreesThoseOfSessionsAtRest(t *testing.T) {
	h := newHub(t, true, extrasMost)
	h.connect("rests")
	h.work("rests")
	awaitStripes(t, h.Provider, "rests", connectionsWidest)
	h.lastWorked("rests", time.Minute)
	h.connect("crowded")
	closes := must(net.Listen("tcp", "127.0.0.1:0"))
	defer closes.Close()
	h.mu.Lock()
	h.core.Sessions["crowded"].Endpoint = []byte(closes.Addr().String())
	h.mu.Unlock()
	h.work("crowded")
	must(closes.Accept()).Close()
	awaitEvent[rdma.NotWidened](t, h.Provider)
	if got := awaitEvent[rdma.TooWide](t, h.Provider).Session.Peer; got != "rests" {
		t.Errorf("got a renewal of %q, want one of the session at rest", got)
	}
}
