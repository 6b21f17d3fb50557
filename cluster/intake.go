package cluster

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// intake wraps a transport to measure how long received packets wait for memberlist.
type intake struct {
	memberlist.Transport
	load    *loadMeter
	packets chan *memberlist.Packet
	waiting atomic.Pointer[memberlist.Packet] // received, and not yet taken by memberlist
	stop    chan struct{}
}

var _ memberlist.NodeAwareTransport = (*intake)(nil)

func newIntake(t memberlist.Transport, load *loadMeter) *intake {
	return &intake{Transport: t, load: load, packets: make(chan *memberlist.Packet), stop: make(chan struct{})}
}

// forward passes packets to memberlist until stop is closed. It must outlast Shutdown, which may wait for a
// packet to be taken.
func (in *intake) forward() {
	for {
		select {
		case p := <-in.Transport.PacketCh():
			in.waiting.Store(p)
			select {
			case in.packets <- p:
			case <-in.stop:
				return
			}
			in.recordWait()
			in.waiting.Store(nil)
		case <-in.stop:
			return
		}
	}
}

// recordWait reports the age of the waiting packet, if any, to the load meter.
func (in *intake) recordWait() {
	if p := in.waiting.Load(); p != nil && !p.Timestamp.IsZero() {
		in.load.recordLocal(time.Now(), p.Timestamp)
	}
}

// PacketCh returns the forwarded packets.
func (in *intake) PacketCh() <-chan *memberlist.Packet { return in.packets }

// WriteToAddress sends a packet, and passes on the node's name if the transport takes it.
func (in *intake) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if t, ok := in.Transport.(memberlist.NodeAwareTransport); ok {
		return t.WriteToAddress(b, to)
	}
	return in.WriteTo(b, to.Addr)
}

// DialAddressTimeout connects, and passes on the node's name if the transport takes it. Under overload, it
// extends the stream's deadlines. memberlist waits for a ping over such a stream before it suspects a node or
// probes the next, so a slow node causes fewer probes instead of a wave of suspicions and refutations.
func (in *intake) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (conn net.Conn, err error) {
	extra := in.load.patience(time.Now())
	if t, ok := in.Transport.(memberlist.NodeAwareTransport); ok {
		conn, err = t.DialAddressTimeout(to, timeout+extra)
	} else {
		conn, err = in.DialTimeout(to.Addr, timeout+extra)
	}
	if err != nil || extra == 0 {
		return conn, err
	}
	return patientConn{conn, extra}, nil
}

// patientConn postpones the deadlines of a stream.
type patientConn struct {
	net.Conn
	extra time.Duration
}

// SetDeadline sets a later deadline.
func (c patientConn) SetDeadline(t time.Time) error {
	if !t.IsZero() {
		t = t.Add(c.extra)
	}
	return c.Conn.SetDeadline(t)
}
