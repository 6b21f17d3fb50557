package rooms

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/internal/certs"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

// throttle relays connections on loopback. Together they carry 128 KiB a second, until a time. From then on they carry
// all bytes at once, or none. The relay's sockets buffer whole writes, so a sender cannot see that they move.
type throttle struct {
	t     *testing.T
	stops bool

	mu     sync.Mutex
	until  time.Time // zero until the throttling begins
	freeAt time.Time
}

const (
	throttleBytes = 4 << 10
	throttlePause = time.Second / 32
)

// wait waits for the turn of one read, and reports whether its bytes may pass.
func (l *throttle) wait() bool {
	l.mu.Lock()
	now := time.Now()
	if !now.Before(l.until) {
		defer l.mu.Unlock()
		return !l.stops || l.until.IsZero()
	}
	pause := max(0, l.freeAt.Sub(now)) + throttlePause
	l.freeAt = now.Add(pause)
	l.mu.Unlock()
	time.Sleep(pause)
	return true
}

func (l *throttle) copy(to, from net.Conn) {
	defer to.Close()
	for b := make([]byte, throttleBytes); ; {
		n, err := from.Read(b)
		if err != nil {
			return
		}
		if !l.wait() {
			_, _ = io.Copy(io.Discard, from)
			return
		}
		_, _ = to.Write(b[:n]) // the other direction notices a closed connection
	}
}

// relayed is a provider that its peers reach through a throttle.
type relayed struct {
	rdma.Provider
	relay net.Listener
}

func (r relayed) Endpoint() []byte { return []byte(r.relay.Addr().String()) }

func (l *throttle) provider(security *tcp.TLS) rdma.Provider {
	p, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0", TLS: security})
	if err != nil {
		l.t.Fatal(err)
	}
	relay, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { relay.Close() })
	go func() {
		for {
			in, err := relay.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", string(p.Endpoint()))
			if err != nil {
				in.Close()
				continue
			}
			go l.copy(in, out)
			go l.copy(out, in)
		}
	}()
	return relayed{p, relay}
}

func newTLS(t *testing.T) *tcp.TLS {
	ca, err := certs.NewCA(time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	own, err := certs.Issue(ca, certs.Request{Name: "node", NotAfter: time.Now().Add(time.Hour)})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tls.X509KeyPair(own.Cert, own.Key)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca.Cert)
	c := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert, ServerName: certs.NodeName}
	return &tcp.TLS{Server: c.Clone, Client: c.Clone}
}

// carryThrottled runs three rooms from TP 2 to TP 2 in real time, and returns the results of all ranks. For 8 s, no frame
// can cross the link.
func carryThrottled(t *testing.T, mode harness.Mode, security *tcp.TLS, stops bool) (results []node.Result) {
	link, w := &throttle{t: t, stops: stops}, harness.NewCluster(t)
	w.Mode, w.SlotBytes = mode, 1<<20
	w.PeerTimeout = harness.ShortPeerTimeout // bytes may then stand still for 5 s
	w.Config = func(_ string, c *node.Config) { c.Embed.Providers = []rdma.Provider{link.provider(security)} }
	layout := harness.Layout(t, harness.ModelOf(2, 4, 4096), 2, 1, 16, kv.NHD, 16)
	p, d := w.Start("p", "10.0.0.1"), w.Start("d", "10.0.0.2")
	pair := &harness.Instances{Cluster: w, Prefill: w.AttachInstance("p", layout, true, p), Decode: w.AttachInstance("d", layout, false, d)}
	defer p.Close(w.Ctx(2 * time.Minute))
	defer d.Close(w.Ctx(2 * time.Minute))
	pair.Completes(harness.Ask{Room: 1, Length: 1})

	link.mu.Lock()
	link.until = time.Now().Add(8 * time.Second)
	link.mu.Unlock()
	ended := make(chan []node.Result)
	for n := range 3 {
		go func() {
			sent, received := pair.Carry(harness.Ask{Room: uint64(2 + n), Length: 63})
			ended <- append(sent, received...)
		}()
	}
	for range 3 {
		results = append(results, <-ended...)
	}
	return results
}

func TestAThrottledTCPLinkFailsItsRoomsOnlyIfItStops(t *testing.T) {
	extent.Long(t, "waits for a slow link in real time")
	var cases sync.WaitGroup // they only wait, so they all run at once
	for name, c := range map[string]struct {
		mode     harness.Mode
		security *tcp.TLS
		stops    bool
	}{
		"mapped": {harness.Named, nil, false}, "mapped, TLS": {harness.Named, newTLS(t), false}, "mapped, stops": {harness.Named, nil, true},
		"ring": {harness.Ring, nil, false}, "ring, TLS": {harness.Ring, newTLS(t), false}, "ring, stops": {harness.Ring, nil, true},
	} {
		cases.Go(func() {
			t.Run(name, func(t *testing.T) {
				for _, r := range carryThrottled(t, c.mode, c.security, c.stops) {
					if r.Complete == c.stops || c.stops && !strings.Contains(r.Cause, "no byte landed for 5s") {
						t.Fatalf("got %+v", r)
					}
				}
			})
		})
	}
	cases.Wait()
}
