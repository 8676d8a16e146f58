package charter

import (
	"crypto/x509"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

var ErrCAExpired = errors.New(wiretext.CAExpired)

// Owner is the identity that a Store belongs to. Package identity implements it.
type Owner interface {
	// Apply makes the identity use the Store's current state and certificate, if it does not already.
	Apply()

	// Recognize is like State.Recognize, but also accepts CA-signed certificates and applies the identity's revocation
	// lists. It also returns the NodeCert that the peer can renew, or nil. Any error is an *identity.PeerError.
	Recognize(*State, *x509.Certificate) (Role, *NodeCert, error)

	// SealedBy returns the certificate in a seal, or nil if that certificate is invalid. It does not verify the seal's
	// signature.
	SealedBy(seal []byte) *x509.Certificate

	// CAExpiry returns the expiry of the CA that the current certificate depends on, or the zero time if there is
	// none.
	CAExpiry() time.Time

	// LocalPolicy returns the digest of the identity's "policy" file, and whether that policy applies.
	LocalPolicy() (digest Digest, applies bool)
}
