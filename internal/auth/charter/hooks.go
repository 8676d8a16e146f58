package charter

import (
	"crypto/x509"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// ErrAuthorityEnded is why package identity rejects a certificate that has outlasted its authority.
var ErrAuthorityEnded = errors.New(wiretext.CAExpired)

// Package identity sets these, so that it exports nothing for its siblings.
var (
	// Of returns the Holder of an *identity.Identity.
	Of func(id any) *Holder

	// AuthorityOf opens an *identity.Authority.
	AuthorityOf func(authority any) Authority

	// Describe is identity.PeerOf.
	Describe func(*x509.Certificate) (cluster, name string, tags map[string]string, err error)

	// CheckPolicy parses a policy as a node does.
	CheckPolicy func(text []byte) (warnings []string, err error)

	// ExcessOfPolicy describes each line that evidently allows more than its author meant, with the fix.
	// It returns nil for a text that is no policy.
	ExcessOfPolicy func(text []byte) []string

	// LoadUnchecked is identity.Load for a certificate that may have expired. invalid is what Load would have failed with.
	LoadUnchecked func(dir string) (id any, invalid, err error)
)

// Owner is the identity of a Holder.
type Owner interface {
	// Follow puts the holder's state and pass in force, if they are not yet.
	Follow()

	// Recognize is State.Recognize for a certificate of either kind, with the identity's own revocation lists. The
	// pass is what the holder can renew with, or nil. An error is an *identity.PeerError.
	Recognize(*State, *x509.Certificate) (Role, *Pass, error)

	// SealedBy returns the valid certificate of a seal, or nil.
	SealedBy(seal []byte) *x509.Certificate

	// AuthorityEnd returns the end of the authority on which the certificate in use depends, or the zero time.
	AuthorityEnd() time.Time

	// LocalPolicy returns the digest of the file "policy", if that applies.
	LocalPolicy() (digest Digest, applies bool)
}
