package certs

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"slices"
	"sync"
)

// keyName is the subject of a certificate that stands for a gossip key, and the label from which its key pair is derived.
// Nodes of all releases must agree on it.
const keyName = "kvferry actor port"

// ErrOtherCertificate ends a handshake of FromKeys with a peer that has a CA's certificate.
var ErrOtherCertificate = errors.New(PeerTLS)

// FromKeys makes TLS configurations from gossip keys. Each key stands for one key pair, so whoever has the key can
// sign for it. No name or date is verified, so clocks do not matter.
type FromKeys struct {
	Keys    func() [][]byte // the first is presented, and all are accepted
	derived sync.Map        // *tls.Certificate by key
}

// Server returns the configuration for one connection from another node.
func (f *FromKeys) Server() *tls.Config { return f.Client() }

// Client returns the configuration for one connection to another node.
func (f *FromKeys) Client() *tls.Config {
	keys := f.Keys()
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*f.certificate(keys[0])}, SessionTicketsDisabled: true,
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true, // VerifyConnection takes the place of a CA
		VerifyConnection: func(state tls.ConnectionState) error { return f.verify(keys, state.PeerCertificates[0]) },
		// Go's default, a post-quantum exchange, fills a packet. Behind a wrong MTU, no connection would then open to carry
		// the small messages that end requests. P-256 is for FIPS mode, which has no X25519.
		CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256},
	}
}

// verify accepts a certificate whose public key is that of one of the keys. The handshake itself fails unless the peer
// holds the private key.
func (f *FromKeys) verify(keys [][]byte, peer *x509.Certificate) error {
	standsFor := func(key []byte) bool {
		return f.certificate(key).PrivateKey.(ed25519.PrivateKey).Public().(ed25519.PublicKey).Equal(peer.PublicKey)
	}
	switch {
	case slices.ContainsFunc(keys, standsFor):
		return nil
	case !isFromKey(peer):
		return ErrOtherCertificate
	}
	return errors.New(PeerKey)
}

func (f *FromKeys) certificate(key []byte) *tls.Certificate {
	if c, ok := f.derived.Load(string(key)); ok {
		return c.(*tls.Certificate)
	}
	seed, _ := hkdf.Key(sha256.New, key, nil, keyName, ed25519.SeedSize) // a gossip key is long enough, and the seed short enough
	private := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: keyName}}
	der, _ := x509.CreateCertificate(nil, template, template, private.Public(), private) // the template is valid
	c := &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}
	f.derived.Store(string(key), c)
	return c
}

func isFromKey(c *x509.Certificate) bool { return c.Subject.CommonName == keyName }

// ShowsKey reports whether a handshake has failed because the peer has a gossip key in place of a CA's certificate.
func ShowsKey(err error) bool {
	failed, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok && slices.ContainsFunc(failed.UnverifiedCertificates, isFromKey)
}
