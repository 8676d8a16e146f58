package dial

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

func (d *Dialer) dialLeaf(ctx context.Context, q Request) (f found, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, requestTime, errNoCallBack)
	defer cancel()
	q.DirectOnly = q.DirectOnly || d.relayOff.Load()
	atHomes := func(ctx context.Context) (found, error) { return d.dialAtHomes(ctx, q) }
	switch {
	case q.Via != "":
		f, err = d.dialAtHome(ctx, q, q.Via, noPunch)
	case !d.isCalledBack():
		// This node is a leaf or an observer, so the leaf cannot dial it.
		f, err = first(ctx, d.atOwnSite(q), attempt{Run: atHomes})
	case q.DirectOnly && d.isAvoided(q.To, q.To.Name) && d.known(q.To).route.Kind == underlay.RouteRelayed:
		err = errStalled // fail, because success would tell the caller that the next dial is direct too
	case !q.DirectOnly && d.isAvoided(q.To, q.To.Name) && len(d.homesFor(q.To)) > 0:
		// The latest callback connection failed, so prefer the homes for a while.
		byCallBack := func(ctx context.Context) (found, error) { return d.dialByCallBack(ctx, q) }
		f, err = first(ctx, attempt{Run: atHomes, FallbackDelay: headStart}, attempt{Run: byCallBack})
	default:
		f, err = d.preferDirect(ctx, q, d.dialByCallBack, d.dialAtHomes)
	}
	switch {
	case err == errUntried && d.Transport.Leaf.Load():
		// A leaf can use any of its own homes, so no route means that this node has no home.
		err = ErrNoHome
	case err == errUntried:
		err = errLeafGone
	case err == underlay.ErrDirect && q.Port != underlay.PortConnections:
		// ErrDirect would make the caller dial the leaf's advertised address, which is unreachable. PortConnections is
		// exempt, because it has no advertised address to fall back to.
		err = errLeafUnshared
	}
	return f, err
}

// isCalledBack reports whether leaves can dial this node.
func (d *Dialer) isCalledBack() bool {
	self := d.Cluster.Self()
	return !self.Leaf && !self.Observer
}

// atOwnSite returns an attempt that dials a leaf on the local network. Its failures are not reported, because most
// addresses that look local are at another site.
func (d *Dialer) atOwnSite(q Request) attempt {
	var a attempt
	switch p := d.known(q.To); {
	case p.winner.IsValid() && !p.suspected:
		// The leaf has been verified as a neighbor.
		a.FallbackDelay = headStart
	case p.route.Kind == underlay.RouteUnknown:
		// Only the first dial gets a head start, unless the leaf turns out to be a neighbor.
		a.FallbackDelay = shortHeadStart
	}
	a.Run = func(ctx context.Context) (found, error) {
		f, err := d.dialDirect(ctx, q)
		if err != nil && err != underlay.ErrDirect {
			return found{}, errUntried
		}
		return f, err
	}
	return a
}

// homesFor returns the homes through which to reach leaf. Homes that this node is connected to come first, nearest
// first. The leaf's own homes follow, because they may be the only ones that the leaf can dial.
func (d *Dialer) homesFor(leaf *roster.Record) []Home {
	homes := d.Cluster.Homes(leaf)
	if len(homes) == 0 {
		return nil
	}
	for i, home := range homes { // prefer the direct measurement, because queuing and dialing inflate a control connection's round-trip time
		if r := d.Cluster.Current(home.Name); r != nil && d.roundTrip(r) > 0 {
			homes[i].RoundTrip = min(home.RoundTrip, d.roundTrip(r))
		}
	}
	connected := slices.Clone(homes)
	for _, name := range leaf.HomeList.Homes {
		r := d.Cluster.Current(name)
		if mayRelay(r) && r.Key != d.Transport.Name && !slices.ContainsFunc(homes, func(h Home) bool { return h.Name == name }) {
			homes = append(homes, Home{Name: name, RoundTrip: d.roundTrip(r)})
		}
	}
	latest := d.known(leaf).route.Via
	sortByRank(homes, func(home Home) rank {
		switch {
		case home.Late || d.isAvoided(leaf, home.Name):
			return rank{unpromising, home.RoundTrip}
		case slices.Contains(connected, home):
			return rank{reached, home.RoundTrip}
		case home.Name == latest:
			return rank{helped, home.RoundTrip}
		}
		return rank{untested, home.RoundTrip}
	})
	return homes
}

func (d *Dialer) dialAtHomes(ctx context.Context, q Request) (found, error) {
	plan := d.planPunch(q.To)
	if plan == noPunch && q.DirectOnly {
		return found{}, errNotDirect
	}
	if err := d.awaitIntermediaryQueue(ctx, q); err != nil {
		return found{}, err
	}
	f, err := d.askHomes(ctx, q, plan)
	if plan == noPunch && d.mayPunch() && errors.Is(err, errRelayOff) {
		// The home does not relay, so hole punching is the only option, even though it failed before.
		return d.askHomes(ctx, q, retriedPunch)
	}
	return f, err
}

func (d *Dialer) askHomes(ctx context.Context, q Request, plan punchPlan) (found, error) {
	var attempts []attempt
	for _, home := range d.homesFor(q.To) {
		run := func(ctx context.Context) (found, error) {
			if d.known(q.To).punchState == punchFailed && plan != retriedPunch { // punching just failed at the previous home
				return d.dialAtHome(ctx, q, home.Name, noPunch)
			}
			return d.dialAtHome(ctx, q, home.Name, plan)
		}
		attempts = append(attempts, attempt{Run: run, FallbackDelay: headStart + 4*home.RoundTrip + plan.punchTime(4*home.RoundTrip)})
	}
	return first(ctx, attempts...)
}

func (d *Dialer) dialAtHome(ctx context.Context, q Request, name string, plan punchPlan) (found, error) {
	if plan == noPunch && q.DirectOnly {
		return found{}, errNotDirect
	}
	home := d.Cluster.Current(name)
	if home == nil || home.Leaf {
		return found{}, failedVia(name, errors.New("it is not a member that accepts inbound connections"))
	}
	f, err := d.retryIfFull(ctx, q, home, func() (found, error) { return d.askHome(ctx, q, home, plan) })
	if err == underlay.ErrNoRoute {
		err = errLeafGone
	}
	return f, failedVia(name, err)
}

func (d *Dialer) askHome(ctx context.Context, q Request, home *roster.Record, plan punchPlan) (found, error) {
	request, err := d.NewConnectRequest(q.To, q.Port, home.Name)
	if err != nil {
		return found{}, err
	}
	toHome := Request{To: home, use: forPreamble}
	if plan != noPunch {
		toHome.use = forHolePunch
	}
	via, err := d.dialHomeForPunch(ctx, toHome, q.To, d.dialMember)
	if err != nil {
		return found{}, err
	}
	firstLeg := d.known(home).trip
	begun := time.Now().Add(-firstLeg)
	if plan != noPunch && !isSpliced(via.Conn) { // through a relay, the home would see the wrong address
		request.Flags |= wire.FlagHolePunch
	}
	if err := write(via.Conn, wire.Preamble(wire.PreambleSplice, d.Transport.Keys().Encrypt(request.Append(nil)))); err != nil {
		return found{}, err
	}
	a, err := d.readAnswer(ctx, via.Conn)
	if err != nil {
		return found{}, err
	}
	relayed := spliced(via.Conn, home.Name, onwardRoundTrip(begun, firstLeg))
	relayed.Home = true
	if a.introduction != nil && request.Flags&wire.FlagHolePunch != 0 {
		m := punchSession{request: request, via: via.Conn, Introduction: *a.introduction}
		return d.punchAsCaller(ctx, q, m, plan.punchTime(time.Since(begun)), relayed)
	}
	if plan != noPunch {
		d.update(q.To, (*path).notePunchFailed)
	}
	if q.DirectOnly {
		_ = relayed.Close()
		return found{}, errNotDirect
	}
	return found{Conn: relayed}, nil
}
