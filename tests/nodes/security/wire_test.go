package security

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/ports"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

// tap forwards connections to an address, and records both directions. It returns its own address.
func (f *fixture) tap(to string, record io.Writer) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	f.check(err)
	f.Cleanup(func() { l.Close() })
	forward := func(to, from net.Conn) {
		defer to.Close()
		_, _ = io.Copy(to, io.TeeReader(from, record))
	}
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			go forward(near, far)
			go forward(far, near)
		}
	}()
	return l.Addr().String()
}

// Networks in place of a key encrypt nothing, which shows that the taps would find the name.
func TestAKeyHidesGossipAndActorMessagesOnTheWire(t *testing.T) {
	const name = "a-name-on-the-wire"
	for how, c := range map[string]struct {
		config   node.Config
		readable bool
	}{
		"a key":    {node.Config{GossipKey: make([]byte, 32)}, false},
		"networks": {node.Config{ContactNetworks: []string{"127.0.0.0/8"}}, true},
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			f, gossip, actors := newFixture(t), &shown{}, &shown{}
			a, b := c.config, c.config
			a.Name, a.ActorPort = name, ports.Free(t, 1)
			a.AdvertiseActors = f.tap(ports.Address(a.ActorPort), actors)
			f.a = f.start(a)
			b.Name, b.Bind, b.Providers, b.Join = "b", "127.0.0.1:0", []string{"tcp"}, []string{f.tap(f.a.GossipAddress(), gossip)}
			n, err := node.Start(f.ctx, b)
			f.check(err)
			f.nodes, f.b = append(f.nodes, n), member{Node: n}
			f.p, f.d = f.attach(f.a, "p"), f.attach(f.b, "d")
			f.healthy()
			for port, record := range map[string]*shown{"gossip": gossip, "actors": actors} {
				if len(record.linesWith("")) == 0 {
					t.Errorf("%s: nothing has passed the tap", port)
				}
				if got := len(record.linesWith(name)) > 0; got != c.readable {
					t.Errorf("%s: the node's name is readable: got %t, want %t", port, got, c.readable)
				}
			}
		})
	}
}

// The stranger knows all that a node's log shows: both names, and the number of the link's generation.
func TestAStrangerOpensNoDataConnection(t *testing.T) {
	data := &dataPort{}
	var number atomic.Uint64
	f := secured(t, keyAlone, data.record, onEnvelope(func(e *messages.Envelope) {
		if g := e.GetHelloAck().GetGeneration(); g != nil {
			number.Store(g.GetNumber())
		}
	}))
	f.healthy()
	a, b := f.a.Self().String(), f.b.Self().String()
	for _, guess := range []uint64{number.Load(), number.Load() + 1} {
		stranger, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0", HandshakeTimeout: 300 * time.Millisecond})
		f.check(err)
		defer stranger.Close()
		for self, peer := range map[string]string{a: b, b: a} {
			session := rdma.SessionID{Peer: peer, Generation: rdma.Generation{Number: guess, Low: 1, High: 2}}
			f.check(stranger.Connect(rdma.Connection{Session: session, Self: self, Dial: true, Endpoint: []byte(*data.address.Load())}))
			var events [1]rdma.Event
			_, err = stranger.Poll(f.ctx, events[:])
			f.check(err)
			if _, isRefused := events[0].(rdma.Disconnected); !isRefused {
				t.Errorf("as %s, in generation %d: got %T, want no connection", self, guess, events[0])
			}
		}
		f.healthy()
	}
}
