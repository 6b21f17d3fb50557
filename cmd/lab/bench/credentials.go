package bench

import (
	"crypto/tls"
	"crypto/x509"
	"time"

	"kvferry/internal/certs"
	"kvferry/transport/rdma/tcp"
)

// credentials is a temporary CA and a certificate that both sides present. The receiver gets them
// through its standard input, so no key is written to a file.
type credentials struct {
	CA   []byte
	Node certs.Pair
}

func newCredentials() (*credentials, error) {
	notAfter := time.Now().AddDate(0, 0, 1) // checked only when the sides connect
	ca, err := certs.NewCA(notAfter)
	if err != nil {
		return nil, err
	}
	node, err := certs.Issue(ca, certs.Request{Name: "bench", NotAfter: notAfter})
	return &credentials{CA: ca.Cert, Node: node}, err
}

// setting returns the tcp provider's TLS setting, or nil if c is nil.
func (c *credentials) setting() (*tcp.TLS, error) {
	if c == nil {
		return nil, nil
	}
	pair, err := tls.X509KeyPair(c.Node.Cert, c.Node.Key)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.CA)
	config := func() *tls.Config {
		return &tls.Config{
			Certificates: []tls.Certificate{pair}, ServerName: certs.NodeName,
			RootCAs: roots, ClientCAs: roots, ClientAuth: tls.RequireAndVerifyClientCert,
		}
	}
	return &tcp.TLS{Server: config, Client: config}, nil
}
