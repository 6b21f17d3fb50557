package remoting

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/keepalive"
)

// portTries limits the search for a free port. Another process may take a port between the check and the
// listen.
const portTries = 5

// Remote is a running remoting endpoint.
type Remote struct {
	system   *actor.ActorSystem
	remote   *remote.Remote
	log      *zap.Logger
	gate     *gate
	firewall *firewall
	lines    *lines
	self     string // answers Who
	address  string
	close    sync.Once

	answer    Answerer
	answering atomic.Int64 // queries in progress
	queries   *pool

	credentials credentials.TransportCredentials // of connections to peers
}

// Start listens and gives system its address. Call it before spawning any actor, because earlier PIDs lack
// that address. Start refuses a system that already has remoting. With such a system, publish PeerDown's
// event on its event stream instead.
func Start(system *actor.ActorSystem, config Config, log *zap.Logger) (*Remote, error) {
	c, err := config.resolve()
	if err != nil {
		return nil, err
	}
	where, err := c.place()
	if err != nil {
		return nil, err
	}
	if len(system.ProcessRegistry.RemoteHandlers) > 0 {
		return nil, errors.New("remoting: got a system that has remoting already, want one without")
	}
	if atomic.LoadUint64(&system.ProcessRegistry.SequenceID) < c.SequenceBase {
		atomic.StoreUint64(&system.ProcessRegistry.SequenceID, c.SequenceBase)
	}
	r := &Remote{
		system: system, log: log,
		gate:     &gate{system: system, door: newDoor(), max: c.MessageMax, log: log},
		lines:    newLines(),
		self:     c.Self,
		answer:   c.Answer,
		queries:  &pool{conns: map[string]*pooled{}},
		firewall: &firewall{prefix: c.PeerPrefix, max: c.MessageMax, log: log},
	}
	options, err := r.options(c)
	if err != nil {
		return nil, err
	}
	if err := r.listen(where, options); err != nil {
		return nil, err
	}
	// The framework registered its resolver last; the gate goes before it.
	handlers := system.ProcessRegistry.RemoteHandlers
	handlers[len(handlers)-1] = r.gate.before(handlers[len(handlers)-1])
	r.address = system.Address()
	log.Info("remoting started", zap.String("address", r.address), zap.String("bind", c.Bind), zap.Bool("tls", c.TLS != nil || c.TLSSource != nil))
	return r, nil
}

// options returns the framework's configuration, except for the addresses.
func (r *Remote) options(c Config) ([]remote.ConfigOption, error) {
	server := []grpc.ServerOption{
		grpc.MaxRecvMsgSize(c.frameMax()),
		grpc.MaxConcurrentStreams(16),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.WaitForHandlers(true), // Close leaves nothing running
		// Peers ping every KeepaliveTime, on idle connections too. Without this they
		// would be cut off for it.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: pingsLeast, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: silentMost}),
		grpc.ForceServerCodecV2(counting{encoding.GetCodecV2("proto")}),
		grpc.ChainStreamInterceptor(r.firewall.stream),
		grpc.ChainUnaryInterceptor(r.firewall.unary),
		grpc.UnknownServiceHandler(r.serveOwn),
	}
	dial := []grpc.DialOption{
		grpc.WithNoProxy(), // ignore proxy settings in the environment
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: dialLeast}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: c.KeepaliveTime, Timeout: c.KeepaliveTimeout}),
		grpc.WithChainStreamInterceptor(r.lines.open),
		grpc.WithDefaultCallOptions(grpc.MaxCallSendMsgSize(c.frameMax())),
	}
	var err error
	if r.credentials, err = c.credentials(); err != nil {
		return nil, err
	}
	server = append(server, grpc.Creds(r.credentials))
	return []remote.ConfigOption{
		remote.WithServerOptions(server...),
		remote.WithDialOptions(append(dial, grpc.WithTransportCredentials(r.credentials))...),
		remote.WithEndpointWriterBatchSize(batch),
		remote.WithEndpointWriterQueueSize(256), // initial size: the default takes 16 MB for each peer
	}, nil
}

// listen starts the framework, on a free port if none is given. It tests the port first, because a failed
// start of the framework leaves state behind.
func (r *Remote) listen(where place, options []remote.ConfigOption) error {
	tries := 1
	if where.port == 0 {
		tries = portTries
	}
	var err error
	for range tries {
		var port int
		if port, err = canListen(where); err != nil {
			return err
		}
		if err = r.start(where, port, options); err == nil {
			return nil
		}
	}
	return err
}

// canListen checks that the port is free and returns its number.
func canListen(where place) (int, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(where.host, strconv.Itoa(where.port)))
	if err != nil {
		return 0, fmt.Errorf("remoting: %w", err)
	}
	port := l.Addr().(*net.TCPAddr).Port
	if err := l.Close(); err != nil {
		return 0, fmt.Errorf("remoting: %w", err)
	}
	return port, nil
}

// start turns the framework's panics into an error.
func (r *Remote) start(where place, port int, options []remote.ConfigOption) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("remoting: listen on %s:%d: %v", where.bindHost(), port, p)
		}
	}()
	options = append(options[:len(options):len(options)], remote.WithAdvertisedHost(where.address(port)))
	conf := remote.Configure(where.bindHost(), port, options...)
	conf.MaxRetryCount = 1 // each further retry leaks a connection that redials for ever
	r.remote = remote.NewRemote(r.system, conf)
	r.remote.Start()
	return nil
}

// Address returns the host:port that PIDs carry and peers dial.
func (r *Remote) Address() string { return r.address }

// Dropped returns how many messages the firewall has dropped.
func (r *Remote) Dropped() int64 { return r.firewall.dropped.Load() }

// PeerDown closes the connection to a node that is gone or replaced. Watchers of its actors get Terminated
// at once, and the next message reconnects. Earlier messages may still arrive, and those sent right
// afterwards may be lost.
func (r *Remote) PeerDown(address string) {
	r.system.EventStream.Publish(&remote.EndpointTerminatedEvent{Address: address})
}

// Close stops listening and ends all connections. Unsent messages are lost, so say goodbye to peers first
// and wait for their answers. Watchers of remote actors get Terminated, and later messages to other nodes
// become dead letters. Close takes up to 4 s while a peer is being dialled.
//
// It stops outgoing messages, incoming messages, the connections, the framework's actors and the listener,
// in that order. The framework's graceful shutdown is not used, because it drops the table of connections
// while their readers still use it.
func (r *Remote) Close() error {
	var failed error
	r.close.Do(func() {
		r.gate.door.shut()
		r.gate.door.wait()
		r.firewall.closed.Store(true)
		r.queries.close()
		r.lines.end()
		for _, id := range []string{"EndpointSupervisor", "activator"} {
			if err := r.system.Root.StopFuture(r.system.NewLocalPID(id)).Wait(); err != nil {
				failed = errors.Join(failed, fmt.Errorf("remoting: close: stop %s: %w", id, err))
			}
		}
		r.remote.Shutdown(false)
		r.log.Info("remoting stopped", zap.String("address", r.address), zap.Int64("dropped", r.Dropped()))
	})
	return failed
}
