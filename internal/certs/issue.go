// Package certs issues a cluster's certificates, and keeps TLS configurations up to date with their
// files.
package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"time"
)

// NodeName is a DNS name in every node certificate that Issue makes. Peers verify it in place of an
// address, so that a certificate can be issued before the node's address is known.
const NodeName = "kvferry"

// caPrefix begins the common name of every CA that NewCA makes.
const caPrefix = "KVFerry CA "

// Pair is a certificate and its private key, both PEM.
type Pair struct{ Cert, Key []byte }

// Request describes a certificate to issue.
type Request struct {
	Name     string   // the common name, for people to read
	Hosts    []string // DNS names and IP addresses of a node, in addition to NodeName
	Client   bool     // the holder is an HTTP client, and cannot act as a node
	NotAfter time.Time
}

// NewCA returns a new certificate authority.
func NewCA(notAfter time.Time) (Pair, error) {
	return sign(&x509.Certificate{
		// The suffix distinguishes the old CA from the new one during a rotation.
		Subject:               pkix.Name{CommonName: caPrefix + rand.Text()[:8]},
		NotAfter:              notAfter,
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		MaxPathLenZero:        true,
		BasicConstraintsValid: true,
	}, nil)
}

// Issue returns a new certificate signed by ca. It expires no later than ca.
func Issue(ca Pair, r Request) (Pair, error) {
	issuer, err := tls.X509KeyPair(ca.Cert, ca.Key)
	if err != nil {
		return Pair{}, fmt.Errorf("the CA: %w", err)
	}
	if !issuer.Leaf.IsCA || time.Now().After(issuer.Leaf.NotAfter) {
		return Pair{}, fmt.Errorf("the CA: got %q, which ends on %s, want a CA certificate that is still valid",
			issuer.Leaf.Subject, issuer.Leaf.NotAfter.Format(time.DateOnly))
	}
	c := &x509.Certificate{
		Subject:               pkix.Name{CommonName: r.Name},
		NotAfter:              r.NotAfter,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	if c.NotAfter.After(issuer.Leaf.NotAfter) {
		c.NotAfter = issuer.Leaf.NotAfter
	}
	if !r.Client {
		c.DNSNames = []string{NodeName}
		c.ExtKeyUsage = append(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	for _, host := range r.Hosts {
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	return sign(c, &issuer)
}

// sign makes a key for c and signs c. If issuer is nil, c signs itself.
func sign(c *x509.Certificate, issuer *tls.Certificate) (Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // browsers do not accept Ed25519
	if err != nil {
		return Pair{}, err
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: c, PrivateKey: key}
	}
	c.NotBefore = time.Now().Add(-time.Hour) // for hosts whose clocks are behind
	cert, err := x509.CreateCertificate(rand.Reader, c, issuer.Leaf, key.Public(), issuer.PrivateKey)
	if err != nil {
		return Pair{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return Pair{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
	}, err
}
