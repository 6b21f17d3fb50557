package verbs

import (
	"context"
	"net"
	"time"

	"kvferry/transport/rdma/internal/provider"
)

// network carries the channels. Tests in virtual time substitute one that is in memory.
type network interface {
	// listen also returns the address that peers dial.
	listen(bind, host string, port int) (net.Listener, string, error)
	dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error)
}

type tcpNetwork struct{}

func (tcpNetwork) listen(bind, host string, port int) (net.Listener, string, error) {
	return provider.ListenTCP(bind, host, port)
}

func (tcpNetwork) dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	return provider.Dial(ctx, address, timeout)
}
