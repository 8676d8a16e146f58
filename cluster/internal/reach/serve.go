package reach

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// dialBackRate limits the dial-backs to one host, so that they cannot be used to flood it.
var dialBackRate = pace.Rate{Every: 100 * time.Millisecond, Burst: 64}

// checkRate limits the dial-backs that one node name can direct at other hosts, since the results reveal which ports
// are open.
var checkRate = pace.Rate{Every: recheckMin / 2, Burst: 16}

// ServeCheck performs the check that the node at from has requested, and returns its outcome or a refusal. caller
// returns the name in that node's certificate. It is nil in a cluster without certificates.
func (re *Monitor) ServeCheck(check wire.Check, from netip.Addr, caller func() (string, error)) (outcome byte, err error) {
	refuse := func(cause byte, text string) (byte, error) {
		return 0, &homeconn.RefusedError{Cause: cause, Text: text}
	}
	if re.Roster.IsLeaf() {
		// The caller is using this leaf as a seed.
		re.NoteSought(from)
		return refuse(wire.RefusedPermanently, "the node is a leaf")
	}
	if caller != nil && (check.Key != "" || check.Addr.IsValid() && check.Addr.Addr() != from) {
		// Limit the rate of dials to hosts other than the caller's, which could serve as a port scan.
		name, err := caller()
		if err != nil {
			return 0, err
		}
		if !re.Limiter.Allow("check "+name, checkRate) {
			return refuse(wire.RefusedTemporarily, "too many dial-back requests from this name")
		}
	}

	var allowed bool
	if check.Key != "" {
		outcome, allowed = re.findDetour(check)
	} else {
		outcome, allowed = re.dialBack(check, from)
	}
	switch {
	case re.Stopping():
		return 0, net.ErrClosed // the dial was cancelled, so its failure proves nothing
	case !allowed:
		return refuse(wire.RefusedTemporarily, "too many dial-back requests for this host")
	}
	return outcome, nil
}

// ServeLeafCheck dials back one of this home's leaves, which is checking whether it has become reachable. No reply is
// needed, because the leaf sees whether the connection arrives.
func (re *Monitor) ServeLeafCheck(check wire.Check, from netip.Addr, leaf string) {
	if re.Limiter.Allow("check "+leaf, checkRate) {
		re.Go(func() { re.dialBack(check, from) })
	}
}

// findDetour probes the member with check.Key by any route, including relays. allowed is false if rate-limited.
func (re *Monitor) findDetour(check wire.Check) (outcome byte, allowed bool) {
	r := re.Roster.Record(check.Key)
	if r == nil || r.Leaf {
		return wire.NoAnswer, true
	}
	if !re.Limiter.Allow("detour "+r.Name, checkRate) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(re.Ctx, min(check.Timeout, maxDialBack))
	defer cancel()
	for re.Dialer.PingAnyPath(ctx, r, maxDialBack) != nil {
		if !await.Sleep(ctx, time.Second) { // retry, because the dialer may have been backing off
			return wire.NoIndirectRoute, true
		}
	}
	return wire.Connected, true
}

// dialBack connects to check.Addr and proves that it knows the token. from is the requester's address.
func (re *Monitor) dialBack(check wire.Check, from netip.Addr) (outcome byte, allowed bool) {
	host := check.Addr.Addr()
	if seeds.CheckHost(host) != nil || host.IsLoopback() && !from.IsLoopback() || host.IsLinkLocalUnicast() && !from.IsLinkLocalUnicast() {
		// Refuse invalid host addresses, and those that would direct this node at its own host or link.
		return wire.NoAnswer, true
	}
	if !re.Limiter.Allow("dial back "+host.String(), dialBackRate) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(re.Ctx, min(check.Timeout, maxDialBack))
	defer cancel()
	switch err := re.Dialer.DialBack(ctx, check.Addr, check.Token); {
	case err == nil:
		return wire.Connected, true
	case sockerr.Refused(err):
		return wire.PortRefused, true
	}
	return wire.NoAnswer, true
}
