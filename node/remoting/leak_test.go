package remoting_test

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/remote"
	"google.golang.org/grpc"
)

// shortLivedPeer is a fake remoting server that signals when it receives a message.
type shortLivedPeer struct {
	remote.UnimplementedRemotingServer
	got chan struct{}
}

// Receive answers the handshake, and then reads until the server stops.
func (s *shortLivedPeer) Receive(stream remote.Remoting_ReceiveServer) error {
	for first := true; ; first = false {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if first {
			err = stream.Send(&remote.RemoteMessage{MessageType: &remote.RemoteMessage_ConnectResponse{ConnectResponse: &remote.ConnectResponse{}}})
			if err != nil {
				return err
			}
		} else if m.GetMessageBatch() != nil {
			select {
			case s.got <- struct{}{}:
			default:
			}
		}
	}
}

// usage returns the number of goroutines and file descriptors of the process.
func (p *process) usage() (goroutines, files int) {
	p.t.Helper()
	p.do("usage")
	if _, err := fmt.Sscanf(p.expect("usage"), "usage %d %d", &goroutines, &files); err != nil {
		p.t.Fatal(err)
	}
	return goroutines, files
}

// Each peer listens on its own port, receives one message and stops. Every fourth peer refuses the
// connection. After PeerDown, no connection and no retrying goroutine may remain.
func TestDeadPeersLeakNoConnectionsOrGoroutines(t *testing.T) {
	a := start(t, "127.0.0.1:0", "")
	goroutines, files := a.usage()
	for n := range 40 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		address := l.Addr().String()
		if n%4 == 3 {
			_ = l.Close() // the connection is refused
			a.do("send %s %s 1", address, echo)
		} else {
			peer, server := &shortLivedPeer{got: make(chan struct{}, 1)}, grpc.NewServer()
			remote.RegisterRemotingServer(server, peer)
			go server.Serve(l)
			a.do("send %s %s 1", address, echo)
			select {
			case <-peer.got:
			case <-time.After(20 * time.Second):
				t.Fatal("no message in 20 s")
			}
			server.Stop()
		}
		a.do("peerdown %s", address)
		a.do("send %s %s 2", address, echo) // a message from an actor that has not seen the peer go down yet
		a.do("peerdown %s", address)
	}
	since := time.Now()
	for {
		g, f := a.usage()
		if g <= goroutines+2 && f <= files+2 {
			t.Logf("resources released after %v: %d goroutines, %d descriptors", time.Since(since), g, f)
			break
		}
		if time.Since(since) > 30*time.Second {
			t.Fatalf("%d goroutines and %d descriptors remain, want about the initial %d and %d", g, f, goroutines, files)
		}
		time.Sleep(200 * time.Millisecond)
	}
	a.quit()
}
