package underlay

import (
	"context"
	"crypto/x509"
	"net/netip"
	"time"
)

// Inspector is what the Router of a cluster tells diagnostic tools.
type Inspector interface {
	// CheckRoute dials node as a message does, and has it prove its name and instance. Each connection has
	// patience to be made, and a few seconds more for the proof.
	CheckRoute(ctx context.Context, node string, timeout time.Duration) RouteCheck

	// HomeError returns why the latest attempt of a leaf without a home has failed, or nil.
	HomeError() error

	// Away returns the names of the leaves that are listed as failed while their certificates are in order.
	Away() map[string]bool

	// Forgotten reports whether a departed member was removed from the node's list, and has not returned.
	Forgotten(name string) bool

	// ManualCertificate returns the certificate with which a listed member signed its record, unless that certificate
	// renews automatically or is revoked. It returns nil and expired for one that has expired.
	ManualCertificate(name string) (cert *x509.Certificate, expired bool)
}

// RouteCheck is the result of Inspector.CheckRoute. All but Via describes the way without a relay.
type RouteCheck struct {
	Addr     netip.AddrPort // at which a member was dialed
	Unsigned bool           // Addr is not in its record, like a tunnel's or a load balancer's, and gets no packets
	Took     time.Duration  // to connect

	DialErr  error // no connection was made
	ProofErr error // one was made, and the node did not answer on it

	Via string // after either error: the relay through which a live member has answered
}
