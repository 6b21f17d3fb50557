package scale

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	"kvferry/messages"
	"kvferry/pairing"
)

// meter counts what all nodes send.
type meter struct{ messages, bytes atomic.Int64 }

func (m *meter) add(messages, bytes int) {
	m.messages.Add(int64(messages))
	m.bytes.Add(int64(bytes))
}

// take resets the counts and returns them, divided by per.
func (m *meter) take(per float64) Traffic {
	return Traffic{float64(m.messages.Swap(0)) / per, float64(m.bytes.Swap(0)) / per}
}

// meteredTransport counts gossip. A stream counts as one message, with the bytes of both directions.
type meteredTransport struct {
	memberlist.Transport
	meter   *meter
	repeats map[string]*repeats // by gossip address
}

func (t meteredTransport) WriteTo(b []byte, to string) (time.Time, error) {
	t.meter.add(1, len(b))
	if b = t.repeats[to].remove(b); b == nil {
		return time.Now(), nil
	}
	return t.Transport.WriteTo(b, to)
}

func (t meteredTransport) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	t.meter.add(1, 0)
	conn, err := t.Transport.DialTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return meteredConn{conn, t.meter}, nil
}

type meteredConn struct {
	net.Conn
	meter *meter
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.meter.add(0, n)
	return n, err
}

func (c meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.meter.add(0, n)
	return n, err
}

// reach calls f with the link at the other end after one latency. It does nothing if the network is cut, or
// if the process on the peer's host does not know this node.
func (l *link) reach(f func(*link)) {
	l.p.sim.after(latency, func() {
		if to := l.host.process; to != nil && l.host.cutOff == l.p.host.cutOff {
			if back := to.links[l.p.id]; back != nil {
				f(back)
			}
		}
	})
}

// transmit sends an envelope. Nodes share it without a copy, because messages are immutable.
func (l *link) transmit(e *messages.Envelope) {
	s := l.p.sim
	s.actors.add(1, proto.Size(e))
	if a, b := l.p.host, l.host; a.role == b.role && a.instance != b.instance {
		s.unrelated++
	}
	l.reach(func(back *link) { back.step(pairing.EnvelopeReceived{Envelope: e}) })
}

// connect opens a data session. It comes up one round trip after the dial.
func (l *link) connect(c pairing.Connect) {
	l.session, l.connected = c.Generation, false
	if !c.Dial {
		return
	}
	accept := func(end *link) {
		if end.session == c.Generation {
			end.connected = true
			end.step(pairing.Connected{Generation: c.Generation})
		}
	}
	l.reach(func(back *link) {
		if back.session == c.Generation {
			back.reach(accept)
			accept(back)
		}
	})
}

// fence closes a data session. The other end notices that after one latency.
func (l *link) fence(f pairing.FenceSession) {
	l.send(pairing.Fenced{Generation: f.Generation})
	if l.session == f.Generation {
		l.dataPath = dataPath{}
		l.reach(func(back *link) { back.step(pairing.Disconnected{Generation: f.Generation, Err: net.ErrClosed}) })
	}
}
