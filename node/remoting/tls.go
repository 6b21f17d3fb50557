package remoting

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"kvferry/internal/base/certs"
)

// TLS configures mutual TLS 1.3. Both sides present a certificate from a trusted authority.
type TLS struct {
	// CAFile has the authorities that sign the certificates of all nodes, PEM.
	CAFile string
	// CertFile and KeyFile are this node's certificate, for both directions (server
	// and client authentication), and its key, PEM.
	CertFile, KeyFile string
	// ServerName is a name that every peer's certificate must have. If it is empty, a certificate must name
	// the host that is dialed. In two cases, an empty ServerName means "kvferry" instead:
	//   - CertFile is from "kvferry keygen".
	//   - This struct is a node's Config.Certificates, and CertFile is issued for "kvferry".
	ServerName string
}

// TLSSource supplies the TLS configuration of each new connection, so that certificates can change.
type TLSSource interface {
	Server() *tls.Config
	Client() *tls.Config // an empty ServerName means the host that is dialed
}

// credentials returns the credentials for both incoming and outgoing connections.
func (c Config) credentials() (credentials.TransportCredentials, error) {
	switch {
	case c.TLSSource != nil:
		return currentTLS{credentials.NewTLS(nil), c.TLSSource}, nil
	case c.TLS == nil:
		return insecure.NewCredentials(), nil
	}
	store, err := certs.Load(certs.Files(*c.TLS), certs.Lenient)
	if err != nil {
		return nil, fmt.Errorf("remoting: tls: %w", err)
	}
	return currentTLS{credentials.NewTLS(nil), store}, nil
}

// currentTLS runs each handshake with the source's current configuration.
type currentTLS struct {
	credentials.TransportCredentials // only describes the protocol
	source                           TLSSource
}

func (c currentTLS) Clone() credentials.TransportCredentials { return c }

func (c currentTLS) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(c.source.Server()).ServerHandshake(conn)
}

func (c currentTLS) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config := c.source.Client()
	return credentials.NewTLS(config).ClientHandshake(ctx, cmp.Or(config.ServerName, authority), conn)
}
