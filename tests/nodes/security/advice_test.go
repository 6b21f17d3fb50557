package security

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/internal/certs"
	"kvferry/node"
)

func TestANodeWithOtherTLSIsNotTakenForAFirewall(t *testing.T) {
	// The actor port's own setting lets a node start with a certificate that its peers refuse.
	holding := func(f *fixture, p certs.Pair, err error) *node.TLS {
		f.check(err)
		return &node.TLS{CAFile: f.file(f.read("keys/ca.crt")), CertFile: f.file(p.Cert), KeyFile: f.file(p.Key)}
	}
	for name, c := range map[string]struct {
		change           func(*fixture, *node.Config)
		atHealthy, atOdd string
	}{
		"another CA": {func(f *fixture, c *node.Config) { c.Certificates = f.config("other/c").Certificates }, certs.PeerCA, certs.PeerCA},
		"no TLS":     {func(_ *fixture, c *node.Config) { c.Certificates = nil }, certs.PeerPlain, certs.PeerTLS},
		"expired": {func(f *fixture, c *node.Config) {
			p, err := certs.Issue(certs.Pair{Cert: f.read("keys/ca.crt"), Key: f.read("keys/ca.key")}, certs.Request{NotAfter: time.Now().Add(-time.Minute)})
			c.Certificates, c.TLS = nil, holding(f, p, err)
		}, certs.PeerExpired, certs.OwnCert},
		"another name": {func(_ *fixture, c *node.Config) {
			c.Certificates.ServerName = "elsewhere"
			c.Certificates, c.TLS = nil, c.Certificates
		}, certs.OwnCert, certs.PeerName},
		"a client's certificate": {func(f *fixture, c *node.Config) {
			c.Certificates, c.TLS = nil, holding(f, f.pairOf("keys/client"), nil)
		}, "--tls-cert", certs.OwnCert},
	} {
		t.Run(name, func(t *testing.T) {
			f := secured(t)
			config := f.config("keys/c")
			c.change(f, &config)
			odd := f.start(config)
			_, err := odd.AttachDecode(f.ctx, node.EngineConfig{Instance: "odd", Layout: f.d.Layout}) // so that a dials it too
			f.check(err)
			for m, reason := range map[member]string{f.a: c.atHealthy, odd: c.atOdd} {
				f.eventually(fmt.Sprint(m.Self(), " to say: ", reason), func() bool {
					return strings.Contains(fmt.Sprint(m.logs.FilterMessageSnippet("TLS with a node fails").All()), reason) &&
						m.logged("another node's TLS with this node fails") > 0
				})
			}
			if f.a.logged("firewall")+f.b.logged("firewall")+odd.logged("firewall") > 0 {
				t.Errorf("a node blames the firewall:\n%v\n%v", f.a.logs.All(), odd.logs.All())
			}
			f.healthy()
		})
	}
}
