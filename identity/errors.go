package identity

import "errors"

// Reasons for rejecting a certificate, for errors.Is. They come wrapped in a *PeerError,
// which names the peer.
var (
	ErrNoCertificate = errors.New("it shows no certificate")
	ErrStranger      = errors.New("its certificate is signed by an authority that is not in ca.crt")
	ErrOtherCluster  = errors.New("its certificate is for another cluster")
	ErrExpired       = errors.New("its certificate has expired")
	ErrNotYetValid   = errors.New("its certificate is not valid yet")
	ErrRevoked       = errors.New("it is revoked")
	ErrNotANode      = errors.New("its certificate is not a node certificate")
	ErrSignature     = errors.New("its signature is wrong")
	ErrNotMeant      = errors.New("it is not the node that was meant")
)

// PeerError reports why a peer failed authentication.
type PeerError struct {
	Name string // from the certificate; empty if that is unreadable
	Err  error  // the reason
}

// Error names the peer and the reason.
func (e *PeerError) Error() string {
	if e.Name == "" {
		return "a peer is refused: " + e.Err.Error()
	}
	return e.Name + " is refused: " + e.Err.Error()
}

// Unwrap returns the reason.
func (e *PeerError) Unwrap() error { return e.Err }
