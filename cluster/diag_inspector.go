package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/dialrace"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

const (
	// A peer must authenticate on a connection within authTimeout plus authRoundTrips round trips.
	authTimeout    = 2500 * time.Millisecond
	authRoundTrips = 4

	relayCheckGap = 250 * time.Millisecond // delay before the next relay is tried
)

func (d *dialer) CheckRoute(ctx context.Context, node string, timeout time.Duration) underlay.RouteCheck {
	r := d.roster.Current(node)
	if r == nil {
		return underlay.RouteCheck{DialErr: &LookupError{Node: node, Err: ErrUnknownNode}}
	}
	dialing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	begun := time.Now()
	conn, err := d.Probe(dialing, r)
	check := underlay.RouteCheck{Addr: d.Addr(r), Took: max(time.Since(begun), time.Microsecond), DialErr: err}
	check.Unsigned = !slices.Contains(r.Addrs(), check.Addr)
	if err == nil {
		check.ProofErr = d.authenticateOn(ctx, conn, r, check.Took)
	}
	if (err != nil || check.ProofErr != nil) && r.Alive() && !r.Leaf {
		// Look for a relay, as an application's connection would. Leaves are skipped, because Probe has already tried
		// their homes.
		check.Via = d.findRelay(ctx, r, timeout)
	}
	return check
}

// authenticateOn verifies that the peer on conn is the instance r, and closes conn.
func (d *dialer) authenticateOn(ctx context.Context, conn net.Conn, r *roster.Record, roundTrip time.Duration) error {
	defer conn.Close()
	// roundTrip may be too low, because a dial through a home completes before the peer is reached. Use at least the
	// round trip to the homes.
	limit := authTimeout + authRoundTrips*max(roundTrip, d.conns.RoundTrip())
	proving, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	via := func(context.Context) (net.Conn, error) { return conn, nil }
	certificate := d.certificate()
	err := d.Transport.PingForReason(proving, via, r.Addr, r.Name, r.Key, 2*limit)
	rejection, isRejected := errors.AsType[mlnet.RejectedError](err)
	switch {
	case err == nil, ctx.Err() != nil:
		return err
	case isRejected:
		err = explainRejection(d.identity, string(rejection))
		if why, ok := errors.AsType[*CertificateError](err); ok && certificate != nil {
			d.verifier.noteRefusal(r.Addr, nil, certificate, why)
		}
		return err
	case proving.Err() != nil:
		// The TCP connection was established but no data arrived, which some firewalls and proxies cause.
		return &middlebox.StallError{Err: context.DeadlineExceeded}
	case mlnet.IsPeerClosed(err):
		return errors.New("the peer closed the connection")
	}
	return mlnet.Cause(explainHandshake(d.identity, err))
}

// findRelay returns a relay through which r can be reached and authenticated, or "".
func (d *dialer) findRelay(ctx context.Context, r *roster.Record, timeout time.Duration) string {
	relays := d.Relays(r.Name)
	var attempts []dialrace.Attempt[net.Conn]
	for _, relay := range relays {
		run := func(ctx context.Context) (net.Conn, error) {
			roundTrip := d.RoundTrip(d.roster.Current(relay))
			ctx, cancel := context.WithTimeout(ctx, timeout+2*authRoundTrips*roundTrip)
			defer cancel()
			begun := time.Now()
			conn, err := d.Dialer.Dial(ctx, dial.Request{To: r, Via: relay})
			if err != nil {
				return nil, err
			}
			return conn, d.authenticateOn(ctx, conn, r, time.Since(begun))
		}
		attempts = append(attempts, dialrace.Attempt[net.Conn]{Run: run, FallbackDelay: relayCheckGap})
	}
	if _, winner, _ := dialrace.First(ctx, attempts); winner >= 0 {
		return relays[winner]
	}
	return ""
}

func (d *dialer) Away() map[string]bool {
	away := make(map[string]bool)
	for _, r := range d.roster.Listed() {
		if r.Leaf && r.Status == roster.Failed && d.verifier.whyInvalid(r) == nil {
			away[r.Name] = true
		}
	}
	return away
}

func (d *dialer) ManualCertificate(name string) (cert *x509.Certificate, expired bool) {
	r := d.roster.Find(name)
	if r == nil || !r.Signed() {
		return nil, false
	}
	holder := friend.Of(d.identity).Charter
	if err := d.roster.CertificateError(r); err != nil {
		// The certificate failed verification, so its kind is unknown. Report it as an expired manual certificate only
		// if the cluster has no charter, in which case all certificates are manual.
		return nil, errors.Is(err, identity.ErrExpired) && !holder.State().Exists()
	}
	cert = holder.SealedBy(r.Seal)
	if cert == nil || charter.IsNodeCert(cert) || holder.State().Adopted(name, cert) != nil {
		return nil, false
	}
	return cert, false
}
