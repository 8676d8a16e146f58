package underlay

import (
	"context"
	"crypto/x509"
	"net/netip"
	"time"
)

// Inspector is the diagnostic interface of a cluster's Router.
type Inspector interface {
	// CheckRoute dials node by the routes that a message would take, and verifies its name and instance. timeout limits
	// each dial, and the verification gets a few more seconds.
	CheckRoute(ctx context.Context, node string, timeout time.Duration) RouteCheck

	// HomeError returns the error of a leaf's latest attempt to find a home, or nil if it has one.
	HomeError() error

	// Away returns the names of the leaves that are listed as failed although their certificates are valid.
	Away() map[string]bool

	// Forgotten reports whether a departed member was removed from the node's list, and has not returned.
	Forgotten(name string) bool

	// ManualCertificate returns the certificate with which a listed member signed its record, unless that certificate
	// renews automatically or is revoked. For an expired certificate, it returns nil and true.
	ManualCertificate(name string) (cert *x509.Certificate, expired bool)
}

// RouteCheck is the result of Inspector.CheckRoute. All fields but Via describe the route without a relay.
type RouteCheck struct {
	Addr     netip.AddrPort // the address at which a member was dialed
	Unsigned bool           // Addr is not in the member's record, as with a tunnel or load balancer, and gets no UDP packets
	Took     time.Duration  // time to connect

	DialErr  error // no connection was made
	ProofErr error // a connection was made, but the node did not answer on it

	Via string // if DialErr or ProofErr is set: the relay through which the member did answer
}
