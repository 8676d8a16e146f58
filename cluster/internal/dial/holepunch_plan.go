package dial

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This file decides whether and how a dial attempts hole punching.

var punchBackoff = await.Backoff{Min: 10 * time.Second, Max: time.Hour}

type punchState int

const (
	punchUntried punchState = iota
	punchWorked
	punchFailed // dials go straight through a home, and punching is retried in the background
)

// notePunchFailed records a failure. After a success, it takes two failures to reach punchFailed.
func (p *path) notePunchFailed() {
	switch p.punchState {
	case punchWorked:
		p.punchState = punchUntried
	case punchUntried:
		p.punchState = punchFailed
		p.punchRetries.postpone(punchBackoff)
	}
}

// start selects when the caller dials. After a failure, the caller tries the other timing.
type start int

const (
	// afterTheLeaf waits until the leaf's SYN has reached the caller's router. If the two SYNs cross instead, Linux
	// underestimates the minimum round-trip time, and sends too slowly for seconds.
	afterTheLeaf start = iota

	// together dials simultaneously. It works with routers that remap a port once an unsolicited SYN has arrived for
	// it.
	together
)

// lagMargin is added to the called leaf's round-trip time to the home, to give the delay of afterTheLeaf.
const lagMargin = 10 * time.Millisecond

func (m punchSession) otherStart() start {
	if m.lag > 0 {
		return together
	}
	return afterTheLeaf
}

type punchPlan int

const (
	noPunch punchPlan = iota
	firstPunch
	usualPunch   // a previous attempt succeeded
	retriedPunch // a previous attempt failed; this one runs in the background, or there is no other route
)

// punchTime returns how long the caller keeps dialing. opening is the time that the introduction took.
func (plan punchPlan) punchTime(opening time.Duration) time.Duration {
	switch plan {
	case firstPunch:
		return quickPunch
	case usualPunch, retriedPunch:
		return min(quickPunch+opening, maxPunch)
	}
	return 0
}

func (d *Dialer) mayPunch() bool {
	return d.Transport.Machine != nil && d.LeafDirect && !d.isCalledBack()
}

// planPunch returns the plan for a dial to leaf. It also starts a background retry of failed hole punching, if one is
// due.
func (d *Dialer) planPunch(leaf *roster.Record) punchPlan {
	if !d.mayPunch() {
		return noPunch
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch p := d.pathOfLocked(leaf); {
	case d.relayOff.Load():
		// This node does not use relayed connections, so every dial must try hole punching.
		return retriedPunch
	case p.punchState == punchWorked:
		return usualPunch
	case p.punchState == punchUntried:
		return firstPunch
	case p.punchRetries.isDue():
		// This dial goes through a home, and a later one benefits from the retry.
		p.punchRetries.postpone(punchBackoff)
		d.Transport.Go(func() { d.retryPunch(leaf) })
	}
	return noPunch
}

// retryPunch retries hole punching in the background. It verifies the connection with a ping, since some routers pass
// only small packets.
func (d *Dialer) retryPunch(leaf *roster.Record) {
	var taken underlay.RouteKind
	err := d.ping(d.Transport.Context(), leaf, requestTime, func(ctx context.Context) (found, error) {
		f, err := d.askHomes(ctx, Request{To: leaf, use: forProbe}, retriedPunch)
		taken = f.kind
		return f, err
	})
	if err != nil || taken != underlay.RoutePunched {
		return
	}
	d.update(leaf, func(p *path) {
		p.punchState = punchWorked
		p.punchRetries = retries{}
	})
}
