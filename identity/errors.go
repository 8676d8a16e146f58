package identity

import (
	"errors"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Reasons for rejecting a peer, for use with errors.Is. They are wrapped in a [*PeerError], which identifies
// the peer.
var (
	ErrNoCertificate = errors.New(wiretext.NoCertificate)
	ErrStranger      = errors.New(wiretext.UnknownCA)
	ErrOtherCluster  = errors.New(wiretext.OtherCluster)
	ErrExpired       = errors.New(wiretext.CertificateExpired)
	ErrNotYetValid   = errors.New(wiretext.CertificateNotYetValid)
	ErrRevoked       = errors.New(wiretext.Revoked)
	ErrNotANode      = errors.New(wiretext.NotANode)
	ErrSignature     = errors.New("its signature is invalid")
	ErrNotMeant      = errors.New("it is not the expected node")
)

// PeerError reports why a peer failed authentication.
type PeerError struct {
	Name string // the name in the certificate; empty if the certificate is unreadable
	Err  error  // the reason
}

// Error returns the peer's name and the reason.
func (e *PeerError) Error() string {
	if e.Name == "" {
		return "a peer " + wiretext.PeerRefused + e.Err.Error()
	}
	return e.Name + " " + wiretext.PeerRefused + e.Err.Error()
}

// Unwrap returns the reason.
func (e *PeerError) Unwrap() error { return e.Err }
