package certs

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kvferry/internal/filewatch"
	"kvferry/internal/smallfile"
)

const (
	// expiryNotice is the time from the first warning to a certificate's expiry. For a short-lived
	// certificate, warnings start when a quarter of its lifetime is left. Automatic renewal commonly
	// happens before that, when a third is left.
	expiryNotice = 30 * 24 * time.Hour

	// remindEvery is the interval between those warnings.
	remindEvery = 24 * time.Hour
)

// Policy selects which files a Store accepts.
type Policy int

const (
	// Strict requires complete, regular files, and a certificate that a peer with the same CAs would accept.
	Strict Policy = iota

	// Lenient is for backward compatibility with existing TLS settings of the actor port. At the start, it
	// accepts any files that crypto/tls can load. A file may be a pipe, which is read only once.
	// If a CA from NewCA signed the node's certificate, peers are checked as under Strict. Otherwise
	// ServerName does not default to NodeName, and every client with a certificate from the CAs counts
	// as a node.
	Lenient
)

// Store holds a node's certificate and CAs. It is safe for concurrent use.
type Store struct {
	files   Files
	policy  Policy
	current atomic.Pointer[identity]

	// Used only by the goroutine of Watch.
	expiring *x509.Certificate // the node's certificate, or an issuer that expires earlier
	remindAt time.Time
	verified bool // the current files pass the checks of Strict
}

// Load reads the files once.
func Load(f Files, policy Policy) (*Store, error) {
	if err := filewatch.CheckRegular(f.paths()...); err != nil && policy == Strict {
		return nil, err
	}
	var contents [][]byte
	for _, path := range f.paths() {
		b, err := smallfile.Read(path)
		if err != nil {
			return nil, err
		}
		contents = append(contents, b)
	}
	s := &Store{files: f, policy: policy}
	return s, s.apply(contents)
}

// Watch is like Load, but also reloads changed files and logs the expiry of certificates until ctx ends.
// If any of the files is not a regular file, Watch only calls Load.
func Watch(ctx context.Context, f Files, policy Policy, log *zap.Logger) (*Store, error) {
	if filewatch.CheckRegular(f.paths()...) != nil {
		return Load(f, policy)
	}
	s := &Store{files: f, policy: policy}
	return s, filewatch.Watch{What: "certificates", Paths: f.paths(), Log: log, Apply: s.apply, Polled: func() { s.remind(time.Now(), log) }}.Start(ctx)
}

func (f Files) paths() []string { return []string{f.CAFile, f.CertFile, f.KeyFile} }

// verifyOwn verifies the node's certificate against the CAs in CAFile. It returns the verified chains.
func (f Files) verifyOwn(id *identity) (paths [][]*x509.Certificate, err error) {
	for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth} {
		if paths, err = verify(id.chain, id.roots, id.peerName, use); err != nil {
			return nil, fmt.Errorf("got %s, want a valid certificate for both server and client use from a CA in %s: %w", f.CertFile, f.CAFile, err)
		}
	}
	return paths, nil
}

func (s *Store) apply(contents [][]byte) error {
	id, err := s.files.parse(contents, s.policy)
	if err != nil {
		return err
	}
	truncated := cmp.Or(checkComplete(s.files.CAFile, contents[0]), checkComplete(s.files.CertFile, contents[1]))
	paths, err := s.files.verifyOwn(id)
	if err = cmp.Or(truncated, err); err != nil {
		// Under either policy, a running node does not exchange its files for worse ones.
		leaf, now := id.chain[0], time.Now()
		worse := s.verified || truncated != nil || now.Before(leaf.NotBefore) || now.After(leaf.NotAfter)
		if s.policy == Strict || s.current.Load() != nil && worse {
			return err
		}
		paths = [][]*x509.Certificate{{leaf}}
	}
	s.verified = err == nil
	s.current.Store(id)
	s.expiring = firstToExpire(paths)
	s.remindAt = s.expiring.NotAfter.Add(-min(expiryNotice, s.expiring.NotAfter.Sub(s.expiring.NotBefore)/4))
	return nil
}

// firstToExpire picks the path that stays valid longest, and returns the certificate in it that expires
// first.
func firstToExpire(paths [][]*x509.Certificate) *x509.Certificate {
	byEnd := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	var ends []*x509.Certificate
	for _, path := range paths {
		ends = append(ends, slices.MinFunc(path, byEnd))
	}
	return slices.MaxFunc(ends, byEnd)
}

func (s *Store) remind(now time.Time, log *zap.Logger) {
	if now.Before(s.remindAt) {
		return
	}
	log = log.With(zap.String("file", s.files.CertFile), zap.Stringer("subject", s.expiring.Subject), zap.Time("expires", s.expiring.NotAfter))
	if left := s.expiring.NotAfter.Sub(now); left > 0 {
		log.Warn("a certificate expires soon; replace its file")
		s.remindAt = now.Add(min(remindEvery, left))
		return
	}
	log.Error("a certificate has expired; new connections fail until its file is replaced")
	s.remindAt = now.Add(remindEvery)
}
