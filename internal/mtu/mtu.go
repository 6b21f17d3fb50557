// Package mtu finds out whether a network passes small packets and loses large ones, as it does if a hop's MTU is too low.
//
// It relies only on the acknowledgements of the other host's kernel. So a process that is slow or frozen does not look like
// such a network, and the process needs no support for the test.
package mtu

import (
	"net"
	"syscall"
	"time"

	"kvferry/internal/kernel"
)

// Broken is the event that a connection to an address has ended without being closed. Lost packets end a connection that way,
// and so do many other faults.
type Broken struct{ Address string }

// opening is the first byte of a TLS connection. Every gRPC server waits for more after it, with or without TLS.
const opening = 0x16

// LosesLargePackets reports whether single bytes reach a TCP address while full segments do not. It reports false if it
// cannot tell, as for a closed port, a silent host, or a system that does not show a connection's state. It returns
// soon after stop is closed.
func LosesLargePackets(address string, stop <-chan struct{}) bool {
	for range rounds {
		isLost := losesOne(address, stop)
		if !isLost {
			return false
		}
	}
	return true
}

// losesOne reports whether a new connection carries one byte, and then loses a full segment.
func losesOne(address string, stop <-chan struct{}) bool {
	conn, err := net.DialTimeout("tcp", address, smallWait)
	if err != nil {
		return false
	}
	defer conn.Close()
	tcp := conn.(*net.TCPConn)
	_ = tcp.SetLinger(0) // otherwise the kernel repeats a lost segment for minutes
	small := send(tcp, []byte{opening}, smallWait, stop)
	if small == nil || isUnanswered(small) {
		return false
	}
	large := send(tcp, make([]byte, small.Snd_mss), largeWait, stop)
	return large != nil && isUnanswered(large)
}

// send writes bytes, and returns the connection's state once they are acknowledged or the wait is over. It returns nil
// after an error or a stop.
func send(conn *net.TCPConn, b []byte, wait time.Duration, stop <-chan struct{}) *kernel.TCPInfo {
	end := time.Now().Add(wait)
	_ = conn.SetWriteDeadline(end) // fails only if Write fails too
	_, err := conn.Write(b)
	if err != nil {
		return nil
	}
	for {
		select {
		case <-stop:
			return nil
		case <-time.After(sampleEvery):
		}
		isLast := time.Now().After(end)
		info := stateOf(conn)
		if info == nil || !isUnanswered(info) || isLast {
			return info
		}
	}
}

func stateOf(conn syscall.Conn) (info *kernel.TCPInfo) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) { info, err = kernel.TCPInfoOf(fd) })
	if err != nil {
		return nil
	}
	return info
}

// isUnanswered reports whether a segment waits for its acknowledgement. The kernel probes if its own host has dropped one.
func isUnanswered(info *kernel.TCPInfo) bool { return info.Unacked > 0 || info.Probes > 0 }
