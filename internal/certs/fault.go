package certs

import (
	"crypto/x509"
	"errors"
	"net"
	"strings"
)

// The reasons for a failed handshake between nodes. Operators read them, so each names a flag.
const (
	PeerPlain       = "this node has certificates and the peer has none: set --tls-ca, --tls-cert and --tls-key on both"
	PeerTLS         = "the peer has certificates and this node has none: set --tls-ca, --tls-cert and --tls-key on both"
	PeerCA          = "the peer has no certificate from a CA in this node's --tls-ca"
	PeerExpired     = "the peer's --tls-cert or its CA has expired or is not yet valid"
	PeerName        = "the peer's --tls-cert lacks the host name that this node verifies"
	OwnCert         = "the peer rejected this node's --tls-cert: check its dates, its host names and the peer's --tls-ca"
	HandshakeFailed = "the TLS 1.3 handshake failed: check --tls-ca, --tls-cert and --tls-key on both nodes"
)

// PeerKey is the reason for a failed handshake between nodes without certificates. Their gossip has proved that they share
// a key, so the address is more likely wrong than the key, and AtFault does not match it.
const PeerKey = "the process at that address does not accept this node's key, or does not have it"

// Reason classifies the error of a handshake with a peer that uses TLS. It matches text where crypto/tls exports no error type.
func Reason(err error) string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	alert, isAlert := errors.AsType[*net.OpError](err)
	switch {
	case ShowsKey(err):
		return PeerPlain
	case isInvalid && invalid.Reason == x509.Expired:
		return PeerExpired
	case errors.As(err, new(x509.HostnameError)):
		return PeerName
	case errors.As(err, new(x509.UnknownAuthorityError)), strings.Contains(err.Error(), "didn't provide a certificate"):
		return PeerCA // a client sends no certificate if the server does not list the client's CA
	case isAlert && alert.Op == "remote error" && strings.Contains(err.Error(), "certificate"):
		return OwnCert
	}
	return HandshakeFailed
}

// AtFault reports whether the text of an error blames TLS, with one of the reasons above or in the words of crypto/tls.
// Errors that have passed through gRPC or another node have no type left.
func AtFault(text string) bool {
	return strings.Contains(text, "--tls-") || strings.Contains(text, "tls: ") || strings.Contains(text, "x509: ")
}
