package tcp

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/internal/certs"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/rdmatest"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var clusterCA = must(certs.NewCA(time.Now().Add(24 * time.Hour)))

// identity returns a configuration that trusts clusterCA and has a certificate from issuer.
func identity(issuer certs.Pair, host string, validFor time.Duration) *tls.Config {
	pair := must(certs.Issue(issuer, certs.Request{Hosts: []string{host}, NotAfter: time.Now().Add(validFor)}))
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(clusterCA.Cert)
	return &tls.Config{
		Certificates: []tls.Certificate{must(tls.X509KeyPair(pair.Cert, pair.Key))},
		RootCAs:      pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
	}
}

func member() *tls.Config { return identity(clusterCA, "127.0.0.1", time.Hour) }

func fixed(c *tls.Config) *TLS {
	get := func() *tls.Config { return c }
	return &TLS{Server: get, Client: get}
}

func newFixture(t *testing.T, a, b rdma.Provider) *rdmatest.World {
	w := rdmatest.NewWorld(t, a, b)
	t.Cleanup(w.Close)
	return w
}

func is[E rdma.Event](ev rdma.Event) bool { _, ok := ev.(E); return ok }

// firstEvent waits for a node's first event of type E.
func firstEvent[E rdma.Event](n *rdmatest.Node) E {
	n.Await("the event", func(evs []rdma.Event) bool { return slices.ContainsFunc(evs, is[E]) })
	evs := n.Seen()
	return evs[slices.IndexFunc(evs, is[E])].(E)
}

// The handshake timeout is an hour, so no case passes by waiting for it.
func TestAFailedHandshakeNamesTheSettingOnBothSides(t *testing.T) {
	good, anonymous := fixed(member()), member()
	anonymous.Certificates = nil
	foreign := identity(must(certs.NewCA(time.Now().Add(time.Hour))), "127.0.0.1", time.Hour)
	insisting := foreign.Clone()
	insisting.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &foreign.Certificates[0], nil }
	expired := fixed(identity(clusterCA, "127.0.0.1", -time.Minute))
	for name, c := range map[string]struct {
		dialer, listener     *TLS
		atDialer, atListener provider.Rejection
	}{
		"plain dialer":             {nil, good, errPeerTLS, errPeerPlain},
		"plain listener":           {good, nil, errPeerPlain, errPeerTLS},
		"no certificate":           {fixed(anonymous), good, certs.OwnCert, certs.PeerCA},
		"dialer of another CA":     {fixed(insisting), good, certs.OwnCert, certs.PeerCA},
		"listener of another CA":   {good, fixed(foreign), certs.PeerCA, certs.OwnCert},
		"expired dialer":           {expired, good, certs.OwnCert, certs.PeerExpired},
		"expired listener":         {good, expired, certs.PeerExpired, certs.OwnCert},
		"listener of another name": {good, fixed(identity(clusterCA, "other.test", time.Hour)), certs.PeerName, certs.OwnCert},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t, listen(t, Config{TLS: c.dialer, HandshakeTimeout: time.Hour}), listen(t, Config{TLS: c.listener, HandshakeTimeout: time.Hour}))
			if err := errors.Join(w.B.Connect(1, w.A), w.A.Connect(1, w.B)); err != nil {
				t.Fatal(err)
			}
			if err := firstEvent[rdma.Disconnected](w.A).Err; !errors.Is(err, c.atDialer) || !strings.Contains(err.Error(), "--tls-") {
				t.Errorf("the dialer got %q, want %q", err, c.atDialer)
			}
			w.B.Await(string(c.atListener), func(evs []rdma.Event) bool {
				return slices.Contains(evs, rdma.Event(rdma.Stale{Reason: "tcp: " + c.atListener.Error()}))
			})
			if slices.ContainsFunc(append(w.A.Seen(), w.B.Seen()...), is[rdma.Connected]) {
				t.Error("a session came up")
			}
		})
	}
}

func TestTLS12IsRefused(t *testing.T) {
	old := member()
	old.MaxVersion = tls.VersionTLS12
	if c, err := tls.Dial("tcp", string(listen(t, Config{TLS: fixed(member())}).Endpoint()), old); err == nil {
		c.Close()
		t.Error("the handshake succeeded")
	}
}

func TestTLSThatDoesNotVerifyThePeerIsRejected(t *testing.T) {
	for field, weaken := range map[string]func(*tls.Config){
		"ClientCAs":          func(c *tls.Config) { c.ClientCAs = nil },
		"RootCAs":            func(c *tls.Config) { c.RootCAs = nil },
		"ClientAuth":         func(c *tls.Config) { c.ClientAuth = tls.VerifyClientCertIfGiven },
		"InsecureSkipVerify": func(c *tls.Config) { c.InsecureSkipVerify = true },
		"GetConfigForClient": func(c *tls.Config) {
			c.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, nil }
		},
	} {
		c := member()
		weaken(c)
		if _, err := Listen(Config{Bind: "127.0.0.1:0", TLS: fixed(c)}); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("got %v, want an error about %s", err, field)
		}
	}
	for _, empty := range []*TLS{{}, fixed(nil)} {
		if empty.check() == nil {
			t.Error("an empty setting is accepted")
		}
	}
}

func TestTheNextSessionUsesARenewedCertificate(t *testing.T) {
	var current atomic.Pointer[tls.Config]
	current.Store(identity(clusterCA, "127.0.0.1", -time.Minute))
	c := Config{TLS: &TLS{Server: current.Load, Client: current.Load}}
	w := newFixture(t, listen(t, c), listen(t, c))
	current.Store(member())
	w.Connect()
	if name := current.Load().ServerName; name != "" {
		t.Errorf("the provider set the caller's ServerName to %q", name)
	}
}

// stalledHandshake opens a connection that sends only the start of a TLS record.
func stalledHandshake(t *testing.T, p *Provider) net.Conn {
	c := must(net.Dial("tcp", string(p.Endpoint())))
	t.Cleanup(func() { c.Close() })
	must(c.Write([]byte{0x16, 3, 1}))
	return c
}

func awaitClosed(t *testing.T, c net.Conn) {
	t.Helper()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection stays open")
	}
}

func TestStalledHandshakesAreBoundedAndBlockNoPeer(t *testing.T) {
	c := Config{TLS: fixed(member()), HandshakeTimeout: time.Hour}
	p := listen(t, c)
	oldest := stalledHandshake(t, p)
	for range provider.HandshakesMax {
		stalledHandshake(t, p)
	}
	awaitClosed(t, oldest)
	newFixture(t, listen(t, c), p).Connect()
}

func TestAStalledHandshakeEnds(t *testing.T) {
	session := rdma.SessionID{Peer: "b", Generation: rdma.Generation{Number: 1}}
	dial := func(timeout time.Duration) (*Provider, net.Conn) {
		p, l := listen(t, Config{TLS: fixed(member()), Connections: 1, HandshakeTimeout: timeout}), must(net.Listen("tcp", "127.0.0.1:0"))
		defer l.Close()
		if err := p.Connect(rdma.Connection{Session: session, Self: "a", Dial: true, Endpoint: []byte(l.Addr().String())}); err != nil {
			t.Fatal(err)
		}
		c := must(l.Accept())
		t.Cleanup(func() { c.Close() })
		return p, c
	}
	p, _ := dial(50 * time.Millisecond)
	if err := awaitEvent[rdma.Disconnected](t, p).Err; !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}
	awaitClosed(t, stalledHandshake(t, p))

	p, c := dial(time.Hour)
	must(c.Read(make([]byte, 1))) // the handshake has begun
	p.Fence(session)
	awaitEvent[rdma.Fenced](t, p)
	awaitClosed(t, c)
}
