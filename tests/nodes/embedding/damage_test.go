package embedding

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

// damager changes one bit of the next bytes that it knows, as a faulty switch would.
type damager struct {
	io.Writer
	next *atomic.Pointer[[]byte]
}

func (d damager) Write(b []byte) (int, error) {
	if known := d.next.Load(); known != nil && bytes.Contains(b, *known) {
		d.next.Store(nil)
		b = bytes.Clone(b)
		b[bytes.Index(b, *known)] ^= 1
	}
	return d.Writer.Write(b)
}

// fronted is a provider that has other nodes dial a listener of the test.
type fronted struct {
	*tcp.Provider
	front net.Listener
}

func (f fronted) Endpoint() []byte { return []byte(f.front.Addr().String()) }

// behindDamager starts a node with default settings, whose only provider is tcp. Other nodes reach that through a damager.
func behindDamager(t *testing.T, config node.Config, next *atomic.Pointer[[]byte]) *node.Node {
	front, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { _ = front.Close() })
	// The first frame of a connection has a CRC. With one connection, the first room takes that frame.
	provider, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0", Connections: 1})
	check(t, err)
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(damager{to, next}, from)
		_ = to.Close()
	}
	go func() {
		for {
			outer, err := front.Accept()
			if err != nil {
				return
			}
			inner, err := net.Dial("tcp", string(provider.Endpoint()))
			if err != nil {
				_ = outer.Close()
				return
			}
			go forward(inner, outer)
			go forward(outer, inner)
		}
	}()
	config.Bind, config.Embed.Providers = "127.0.0.1:0", []rdma.Provider{fronted{provider, front}}
	n, err := node.Start(t.Context(), config)
	check(t, err)
	t.Cleanup(func() { check(t, n.Close(context.Background())) })
	return n
}

func TestBytesThatTCPDamagesFailTheirRoomByDefault(t *testing.T) {
	errWrongBytes := errors.New("decode has used wrong bytes")
	for name, c := range map[string]struct {
		verify  string
		damages bool
		want    error
	}{
		"damaged":             {damages: true, want: node.ErrCorrupt},
		"intact":              {},
		"damaged, verify off": {verify: "off", damages: true, want: errWrongBytes},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var next atomic.Pointer[[]byte]
			var err error
			ctx, x := within(t, time.Minute), &pair{}
			a := behindDamager(t, node.Config{Name: "a", Verify: c.verify}, &next)
			b := behindDamager(t, node.Config{Name: "b", Verify: c.verify, Join: []string{a.GossipAddress()}}, &next)
			x.p, err = a.AttachPrefill(ctx, small(false))
			check(t, err)
			x.d, err = b.AttachDecode(ctx, small(false))
			check(t, err)
			move := func(room uint64) error {
				sent := x.send(ctx, room, fill)
				return errors.Join(<-x.receive(ctx, room, func(ctx context.Context, cache *node.Cache) error {
					if verify(ctx, cache) != nil {
						return errWrongBytes
					}
					return nil
				}), <-sent)
			}
			check(t, move(1))
			if c.damages {
				next.Store(new(content(node.Row{Component: &node.Component{Name: "k"}, Row: 1})))
			}
			want(t, move(2), c.want)
			check(t, move(3))
		})
	}
}
