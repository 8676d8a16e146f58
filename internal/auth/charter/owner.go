package charter

import (
	"crypto/x509"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// ErrCAExpired is why package identity rejects a certificate that has outlasted its authority.
var ErrCAExpired = errors.New(wiretext.CAExpired)

// Owner is the identity of a Store.
type Owner interface {
	// Apply puts the holder's state and pass in force, if they are not yet.
	Apply()

	// Recognize is State.Recognize for a certificate of either kind, with the identity's own revocation lists. The
	// pass is what the holder can renew with, or nil. An error is an *identity.PeerError.
	Recognize(*State, *x509.Certificate) (Role, *NodeCert, error)

	// SealedBy returns the valid certificate of a seal, or nil.
	SealedBy(seal []byte) *x509.Certificate

	// CAExpiry returns the end of the authority on which the certificate in use depends, or the zero time.
	CAExpiry() time.Time

	// LocalPolicy returns the digest of the file "policy", if that applies.
	LocalPolicy() (digest Digest, applies bool)
}
