package identity

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

func (s *state) check(leaf *x509.Certificate, now time.Time) (*Peer, error) {
	c, err := s.verify(leaf, now)
	return c.peer, err
}

func (s *state) verify(leaf *x509.Certificate, now time.Time) (checked, error) {
	cluster, p, err := PeerOf(leaf)
	if err != nil {
		return checked{}, &PeerError{Err: fmt.Errorf("%w: %w", ErrNotANode, err)}
	}
	c := checked{cert: leaf, peer: p, until: leaf.NotAfter, generation: s.generation}
	isNodeCert := charter.IsNodeCert(leaf)
	if !isNodeCert {
		err = s.checkIssued(p.Name, leaf, now)
	} else if cluster == s.cluster {
		err = s.checkNodeCert(&c, now)
	}
	switch {
	case err != nil:
	case cluster != s.cluster:
		err = fmt.Errorf("%w (%s, but this cluster is %s)", ErrOtherCluster, cluster, s.cluster)
	case s.isRevoked(s.charter.State(), p):
		err = ErrRevoked
	}
	if err != nil {
		return checked{}, &PeerError{Name: p.Name, Err: err}
	}
	if isNodeCert && c.until.Equal(leaf.NotAfter) {
		s.charter.NoteValid(p.Name, leaf)
	}
	return c, nil
}

// checkIssued verifies a certificate that a CA in ca.crt has signed directly. Intermediate certificates from the peer
// are not used, because building a chain from such unauthenticated input takes a hundred times as long.
func (s *state) checkIssued(name string, leaf *x509.Certificate, now time.Time) error {
	if !pki.IsSupportedKey(leaf.PublicKey) {
		return fmt.Errorf("%w: its key is neither Ed25519 nor ECDSA P-256", ErrNotANode)
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if !slices.Contains(leaf.ExtKeyUsage, usage) {
			return fmt.Errorf("%w: it must allow both client and server authentication", ErrNotANode)
		}
	}
	if err := s.inTime(leaf.NotBefore, leaf.NotAfter, now); err != nil {
		return err
	}
	if s.charter.State().Adopted(name, leaf) != nil {
		return nil // the charter has adopted the certificate, so its CA no longer matters
	}
	for _, a := range s.authorities {
		s.period.noteBounds(now, a.NotBefore, a.NotAfter)
	}
	_, err := leaf.Verify(x509.VerifyOptions{Roots: s.roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); !unknown {
		return s.explainInvalid(leaf, now, err)
	}
	if slices.ContainsFunc(s.retired, func(a *x509.Certificate) bool { return bytes.Equal(a.SubjectKeyId, leaf.AuthorityKeyId) }) {
		return fmt.Errorf("%w, or that was replaced", ErrStranger)
	}
	return ErrStranger
}

func (s *state) inTime(from, until, now time.Time) error {
	s.period.noteBounds(now, from, until)
	switch {
	case now.After(until):
		return fmt.Errorf("%w: it was valid until %s, and the local time is %s", ErrExpired, until.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case now.Before(from):
		return fmt.Errorf("%w: it is valid from %s, and the local time is %s, so one of the two clocks is wrong", ErrNotYetValid,
			from.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return nil
}
