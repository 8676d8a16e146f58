package underlay

import (
	"context"
	"crypto/x509"
	"net/netip"
	"time"
)

// Inspector is the diagnostic interface of a cluster's Router.
type Inspector interface {
	// CheckRoute dials node as a message would, and makes it prove its name and instance. Each connection must be
	// established within timeout, and has a few more seconds for the proof.
	CheckRoute(ctx context.Context, node string, timeout time.Duration) RouteCheck

	// HomeError returns why a leaf without a home failed in its latest attempt to find one, or nil.
	HomeError() error

	// Away returns the names of the leaves that are listed as failed although their certificates are valid.
	Away() map[string]bool

	// Forgotten reports whether a departed member was removed from the node's list, and has not returned.
	Forgotten(name string) bool

	// ManualCertificate returns the certificate with which a listed member signed its record, unless that certificate
	// renews automatically or is revoked. It returns nil and expired for one that has expired.
	ManualCertificate(name string) (cert *x509.Certificate, expired bool)
}

// RouteCheck is the result of Inspector.CheckRoute. All fields but Via describe the route without a relay.
type RouteCheck struct {
	Addr     netip.AddrPort // the address at which a member was dialed
	Unsigned bool           // Addr is not in the member's record, as with a tunnel or load balancer, and gets no UDP packets
	Took     time.Duration  // time to connect

	DialErr  error // no connection was made
	ProofErr error // a connection was made, but the node did not answer on it

	Via string // after either error: the relay through which a live member answered
}
