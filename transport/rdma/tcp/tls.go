package tcp

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"

	"kvferry/internal/certs"
	"kvferry/transport/rdma/internal/provider"
)

// TLS configures mutual TLS 1.3. Both functions are required. They are called for each
// connection, possibly concurrently, so that they can return renewed certificates. The provider
// does not modify their results.
type TLS struct {
	// Server returns the configuration of an accepted connection. It must have ClientCAs, and
	// ClientAuth must be tls.RequireAndVerifyClientCert.
	Server func() *tls.Config

	// Client returns the configuration of a dialed connection. It must have RootCAs. An empty
	// ServerName means the dialed host.
	Client func() *tls.Config
}

// check returns an error unless both configurations verify the peer.
func (t *TLS) check() error {
	if t.Server == nil || t.Client == nil {
		return errors.New("TLS: Server or Client is nil, want both")
	}
	if _, err := serverConfig(t.Server()); err != nil {
		return err
	}
	_, err := clientConfig(t.Client(), "")
	return err
}

// serverConfig validates the result of TLS.Server and returns the configuration to use.
func serverConfig(c *tls.Config) (*tls.Config, error) {
	switch {
	case c == nil || c.ClientCAs == nil: // crypto/tls would trust every public CA
		return nil, errors.New("TLS.Server: got no ClientCAs, want the cluster's CA")
	case c.ClientAuth != tls.RequireAndVerifyClientCert:
		return nil, fmt.Errorf("TLS.Server: got ClientAuth %s, want RequireAndVerifyClientCert", c.ClientAuth)
	case c.GetConfigForClient != nil: // its result would escape these checks
		return nil, errors.New("TLS.Server: got a GetConfigForClient, want nil: Server is called for each connection")
	}
	return restrict(c), nil
}

// clientConfig validates the result of TLS.Client and returns the configuration for dialing host.
func clientConfig(c *tls.Config, host string) (*tls.Config, error) {
	switch {
	case c == nil || c.RootCAs == nil:
		return nil, errors.New("TLS.Client: got no RootCAs, want the cluster's CA")
	case c.InsecureSkipVerify:
		return nil, errors.New("TLS.Client: got InsecureSkipVerify, want the peer's certificate verified")
	}
	if c = restrict(c); c.ServerName == "" {
		c.ServerName = host
	}
	return c, nil
}

// restrict returns a copy of c with the settings that the provider enforces.
func restrict(c *tls.Config) *tls.Config {
	c = c.Clone()
	c.MinVersion = tls.VersionTLS13
	c.SessionTicketsDisabled = true      // every connection presents its current certificate
	c.DynamicRecordSizingDisabled = true // small records only add overhead to bulk data
	return c
}

// accept runs the listener's TLS handshake. It does nothing if t is nil.
func (t *TLS) accept(s *stream) error {
	if t == nil {
		return nil
	}
	config, err := serverConfig(t.Server())
	if err == nil {
		err = s.encrypt(tls.Server, config)
	}
	return explainTLS(err)
}

// dial runs the dialer's TLS handshake. It does nothing if t is nil.
func (t *TLS) dial(s *stream, address string) error {
	if t == nil {
		return nil
	}
	host, _, _ := net.SplitHostPort(address) // valid, because it has been dialed
	config, err := clientConfig(t.Client(), host)
	if err == nil {
		err = s.encrypt(tls.Client, config)
	}
	return explainTLS(err)
}

// One side uses TLS, and the other does not.
const (
	errPeerPlain provider.Rejection = certs.PeerPlain
	errPeerTLS   provider.Rejection = certs.PeerTLS
)

// explainTLS adds the reason to the error of a TLS handshake. It returns nil for nil.
func explainTLS(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w (%w)", reasonOf(err), err)
}

// reasonOf classifies the error of a TLS handshake.
func reasonOf(err error) provider.Rejection {
	if header, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		if m := binary.LittleEndian.Uint32(header.RecordHeader[:]); m == helloMagic || m == mismatchMagic {
			return errPeerPlain
		}
	}
	return provider.Rejection(certs.Reason(err))
}

// crypto/tls reports an alert as a net.OpError with one of these operations.
const (
	alertSent     = "local error"
	alertReceived = "remote error"
)

func isAlert(err error, op string) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == op
}

// isBadRecord reports whether a read failed because a TLS record was corrupt, forged, replayed
// or out of order.
func isBadRecord(err error) bool {
	return isAlert(err, alertSent) || errors.As(err, new(tls.RecordHeaderError))
}
