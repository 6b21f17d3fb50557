package fabric

import (
	"cmp"
	"fmt"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// Transport carries one node's gossip over a Net. Sending a packet never blocks.
type Transport struct {
	// Advertise, if set, overrides the host that is advertised to other nodes. Set it before the
	// transport is used.
	Advertise string

	net     *Net
	host    string
	port    int
	packets chan *memberlist.Packet
	streams chan net.Conn

	mu   sync.Mutex
	down bool
}

var _ memberlist.Transport = (*Transport)(nil)

// Transport creates a gossip transport at ip:port. It panics if the address is in use. Crash, Kill
// and Shutdown free an address.
func (n *Net) Transport(ip string, port int) *Transport {
	t := &Transport{
		net: n, host: ip, port: port,
		packets: make(chan *memberlist.Packet, 1024),
		streams: make(chan net.Conn, 64),
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.transports[t.Address()] != nil {
		panic("fabric: address " + t.Address() + " is already in use")
	}
	n.transports[t.Address()] = t
	delete(n.crashed, ip)
	return t
}

// Address returns ip:port.
func (t *Transport) Address() string { return net.JoinHostPort(t.host, strconv.Itoa(t.port)) }

// FinalAdvertiseAddr returns the transport's address, with Advertise as the host if it is set.
func (t *Transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	host := cmp.Or(t.Advertise, t.host)
	ip := net.ParseIP(host)
	if ip == nil {
		return nil, 0, fmt.Errorf("fabric: host %q is not an IP address", host)
	}
	if four := ip.To4(); four != nil {
		ip = four
	}
	return ip, t.port, nil
}

// WriteTo sends a packet, which may get lost.
func (t *Transport) WriteTo(b []byte, to string) (time.Time, error) {
	now := time.Now()
	n := t.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.transports[t.Address()] != t || !n.passesLocked(gossipOnly, t.host, hostOf(to)) || n.cut[direction{packetsOnly + t.host, hostOf(to)}] || n.chanceLocked(n.faults.PacketLoss) {
		return now, nil
	}
	p := &memberlist.Packet{Buf: append([]byte(nil), b...), From: address(t.Address())}
	time.AfterFunc(n.delayLocked(), func() {
		n.mu.Lock()
		d := n.transports[to]
		n.mu.Unlock()
		if d != nil {
			d.receive(p)
		}
	})
	return now, nil
}

func (t *Transport) receive(p *memberlist.Packet) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.down {
		return
	}
	p.Timestamp = time.Now()
	select {
	case t.packets <- p:
	default: // drop the packet, as a full socket buffer would
	}
}

// PacketCh returns the channel of incoming packets.
func (t *Transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh returns the channel of incoming connections.
func (t *Transport) StreamCh() <-chan net.Conn { return t.streams }

// DialTimeout opens a stream. If the direction is cut or the host has crashed, it fails after the timeout.
func (t *Transport) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	n := t.net
	n.mu.Lock()
	reach := n.passesLocked(gossipOnly, t.host, hostOf(to)) && n.passesLocked(gossipOnly, hostOf(to), t.host) && !n.cut[direction{streamsOnly + t.host, hostOf(to)}]
	reach = reach && !n.crashed[hostOf(to)]
	delay := n.delayLocked()
	n.mu.Unlock()
	if !reach {
		time.Sleep(timeout)
		return nil, fmt.Errorf("fabric: dial %s: timeout", to)
	}
	time.Sleep(delay)
	n.mu.Lock()
	defer n.mu.Unlock()
	d := n.transports[to]
	if n.transports[t.Address()] != t {
		return nil, fmt.Errorf("fabric: dial %s: %w", to, net.ErrClosed)
	}
	if d == nil {
		return nil, fmt.Errorf("fabric: dial %s: %w", to, syscall.ECONNREFUSED)
	}
	near, far := net.Pipe()
	// A pipe has no buffer, and memberlist writes its label before it sets a deadline. If no node has started on
	// the other transport, that write would never return.
	_ = near.SetWriteDeadline(time.Now().Add(timeout))
	s := &stream{Conn: near, other: far, net: n, between: direction{t.host, d.host}}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.down {
		return nil, fmt.Errorf("fabric: dial %s: %w", to, syscall.ECONNREFUSED)
	}
	select {
	case d.streams <- far:
	default:
		return nil, fmt.Errorf("fabric: dial %s: backlog full", to)
	}
	n.streams[s] = struct{}{}
	return s, nil
}

// Shutdown frees the address and stops receiving.
func (t *Transport) Shutdown() error {
	t.net.mu.Lock()
	if t.net.transports[t.Address()] == t {
		delete(t.net.transports, t.Address())
	}
	t.net.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.down = true
	for {
		select {
		case c := <-t.streams:
			_ = c.Close()
		default:
			return nil
		}
	}
}

// stream is the dialer's end of a connection.
type stream struct {
	net.Conn
	other   net.Conn
	net     *Net
	between direction
}

// Close ends the stream.
func (s *stream) Close() error {
	s.net.mu.Lock()
	delete(s.net.streams, s)
	s.net.mu.Unlock()
	return s.Conn.Close()
}

func (n *Net) breakLocked(s *stream) {
	delete(n.streams, s)
	_ = s.Conn.Close()
	_ = s.other.Close()
}

type address string

// Network returns "fabric".
func (address) Network() string { return "fabric" }

// String returns ip:port.
func (a address) String() string { return string(a) }
