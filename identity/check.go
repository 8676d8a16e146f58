package identity

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// check says whose certificate it is, if it is to be believed at that time. An authority of ca.crt has signed
// it itself: to look for a way through certificates that a stranger brings along takes a hundred times as long.
func (s *state) check(leaf *x509.Certificate, now time.Time) (*Peer, error) {
	cluster, p, err := PeerOf(leaf)
	if err != nil {
		return nil, &PeerError{Err: fmt.Errorf("%w: %w", ErrNotANode, err)}
	}
	refuse := func(err error) (*Peer, error) { return nil, &PeerError{Name: p.Name, Err: err} }
	if !usable(leaf.PublicKey) {
		return refuse(fmt.Errorf("%w: its key is neither Ed25519 nor ECDSA P-256", ErrNotANode))
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if !slices.Contains(leaf.ExtKeyUsage, usage) {
			return refuse(fmt.Errorf("%w: it must be for clients and for servers", ErrNotANode))
		}
	}
	options := x509.VerifyOptions{Roots: s.roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	if err := s.inTime(leaf, now); err != nil {
		return refuse(err)
	}
	if _, err := leaf.Verify(options); err != nil {
		if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
			err = ErrStranger
		}
		return refuse(err)
	}
	if s.cluster != "" && cluster != s.cluster { // its own, when it is read
		return refuse(fmt.Errorf("%w, %s; this one is %s", ErrOtherCluster, cluster, s.cluster))
	}
	if s.revoked.has(p) {
		return refuse(ErrRevoked)
	}
	return p, nil
}

func (s *state) inTime(leaf *x509.Certificate, now time.Time) error {
	switch {
	case now.After(leaf.NotAfter):
		return fmt.Errorf("%w: on %s, and the clock here says %s", ErrExpired, leaf.NotAfter.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("%w: it begins at %s, and the clock here says %s; one of the two clocks is wrong", ErrNotYetValid,
			leaf.NotBefore.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return nil
}

// Known returns the peer of an established connection, given its Peer.String, unless it has
// been revoked since. It is fast enough for every message. It does not check expiry; the
// connection's owner must.
//
// Errors: *PeerError.
//
// Deprecated:
// It is for Parley's own packages. Use [Identity.Peer].
func (id *Identity) Known(text string) (*Peer, error) {
	s := id.current.Load()
	p, ok := s.peers.get(text)
	if !ok {
		var err error
		if p, err = ParsePeer(text); err != nil {
			return nil, &PeerError{Err: err}
		}
		s.peers.put(text, p)
	}
	if s.revoked.has(p) {
		return nil, &PeerError{Name: p.Name, Err: ErrRevoked}
	}
	return p, nil
}
