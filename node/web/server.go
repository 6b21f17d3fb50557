// Package web serves a node's HTTP API, which docs/reference.md describes.
package web

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"log"
	"net"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"kvferry/actors/observe/status"
	"kvferry/node/web/survey"
)

// Node is the node that a Server controls.
type Node interface {
	// Status returns an error if the node's actors do not answer.
	Status(context.Context) (status.Node, error)
	// Drain starts a drain unless one has begun, and returns a channel that is closed when it has ended.
	Drain(timeout time.Duration, leave bool) <-chan struct{}
	DrainProgress(context.Context) status.Drain
	Join(ctx context.Context, addresses []string) (status.Joined, error)
	// Preflight passes each result to report. Calls of report do not overlap.
	Preflight(ctx context.Context, bytes uint64, report func(status.Check) error) error
}

// Config configures a Server.
type Config struct {
	Address  string // host:port
	Optional bool   // use a free port if Address is taken, or when another node reserves its port
	Token    string // lets other hosts and users send POST requests, and read all
	Log      *zap.Logger

	// TLS, if set, returns the configuration for one connection. Other hosts must then authenticate.
	TLS func() *tls.Config

	// Gossip, if set, takes the connections of nodes that join at this port. Mooncake's routers name no other.
	Gossip func(net.Conn)

	Node   Node
	Survey *survey.Survey
	Mounts map[string]http.Handler // further handlers, by the pattern of http.ServeMux
}

// Server is a node's HTTP server.
type Server struct {
	config  Config
	guard   *guard
	http    *http.Server
	readers *semaphore.Weighted
	cancel  context.CancelFunc // ends the streams

	mu       sync.Mutex
	listener net.Listener // nil after Close, or if an optional server found no port
	unclaim  func()       // releases the claim on an optional listener's port
	yielded  string       // the port that it has last left to another node
	serving  bool
}

// serverLog passes net/http's log to the node's. Only a handler's panic is an error. Any client can cause the
// other entries, such as failed TLS handshakes, so they have level debug.
type serverLog struct{ log *zap.Logger }

func (l serverLog) Write(line []byte) (int, error) {
	if text := zap.ByteString("error", bytes.TrimSpace(line)); bytes.HasPrefix(line, []byte("http: panic serving")) {
		l.log.Error("an HTTP handler panicked", text)
	} else {
		l.log.Debug("an HTTP connection failed", text)
	}
	return len(line), nil
}

// Listen opens the server's port. Requests wait until Serve is called.
func Listen(c Config) (*Server, error) {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{config: c, cancel: cancel, readers: semaphore.NewWeighted(readersMost), unclaim: func() {}}
	s.http = &http.Server{
		ReadTimeout: readWait, WriteTimeout: writeWait, IdleTimeout: idleMost, MaxHeaderBytes: requestBytesMost,
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: withConn,
		ErrorLog:    log.New(serverLog{c.Log}, "", 0),
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.listen(); err != nil {
		return nil, err
	}
	s.guard = newGuard(c, s.listener)
	s.http.Handler = s.guard.before(s.routes())
	return s, nil
}

func (s *Server) routes() http.Handler {
	api := http.NewServeMux()
	for path, h := range map[string]handler{
		"/v1/node": s.node, "/v1/cluster": s.cluster, "/v1/rooms": s.rooms, "/v1/pages": s.pages, "/v1/events": s.events, "/v1/routes": s.routeList,
	} {
		api.Handle(path, only(http.MethodGet, s.limited(h)))
	}
	for path, h := range map[string]handler{
		"/v1/drain": s.drain(false), "/v1/leave": s.drain(true), "/v1/join": s.join, "/v1/preflight": s.preflight, "/v1/forget": s.forget,
		"/v1/profile": s.profile,
	} {
		api.Handle(path, only(http.MethodPost, h))
	}
	api.Handle("/v1/", handler(func(_ *response, r *http.Request) error {
		return refuse(http.StatusNotFound, "path: got %q, which this version does not serve", r.URL.Path)
	}))
	api.Handle("/healthz", only(http.MethodGet, s.probe(false)))
	api.Handle("/readyz", only(http.MethodGet, s.probe(true)))
	for pattern, h := range s.config.Mounts {
		api.Handle(pattern, only(http.MethodGet, h))
	}
	return api
}

// Serve starts answering requests. It does not block.
func (s *Server) Serve() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.serving = true
	s.accept()
}

// accept serves the current listener. The caller holds s.mu.
func (s *Server) accept() {
	l := s.listener
	if l == nil || !s.serving {
		return
	}
	s.config.Log.Info("serving HTTP", zap.String("address", l.Addr().String()), zap.Bool("tls", s.config.TLS != nil))
	l = sharedListener{l, s.config.TLS, s.config.Gossip}
	go func() {
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			s.config.Log.Error("serving HTTP failed", zap.Error(err))
		}
	}()
}

// Address returns the host:port on which the server listens, or "" if it does not.
func (s *Server) Address() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener == nil {
		return ""
	}
	return s.listener.Addr().String()
}

// Close ends all streams and connections.
func (s *Server) Close() {
	s.mu.Lock()
	s.closeListener()
	s.mu.Unlock()
	s.cancel()
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	_ = s.http.Shutdown(ctx) // connections that are still busy are cut next
	_ = s.http.Close()
}
