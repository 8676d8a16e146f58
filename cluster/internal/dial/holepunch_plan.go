package dial

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This file decides whether and how a dial asks for a meeting.

var punchBackoff = await.Backoff{Min: 10 * time.Second, Max: time.Hour}

// punchState is what the meetings with one leaf have shown.
type punchState int

const (
	punchUntried punchState = iota
	punchWorked
	punchFailed // users go through a home at once, and it is tried again beside them
)

// notePunchFailed forgives one failure after a success.
func (p *path) notePunchFailed() {
	switch p.punchState {
	case punchWorked:
		p.punchState = punchUntried
	case punchUntried:
		p.punchState = punchFailed
		p.punchRetries.postpone(punchBackoff)
	}
}

// start says when the caller dials. After a failure it tries the other.
type start int

const (
	// afterTheLeaf waits until the leaf's SYN has met the caller's router. If the two SYNs cross instead, Linux takes
	// a part of the round trip for the shortest one, and sends too slowly for seconds.
	afterTheLeaf start = iota

	// together passes the routers that give a connection another port once a SYN has come for the first.
	together
)

// lagMargin is what afterTheLeaf waits beside the leaf's round trip to the home.
const lagMargin = 10 * time.Millisecond

func (m punchSession) otherStart() start {
	if m.lag > 0 {
		return together
	}
	return afterTheLeaf
}

// punchPlan says whether a dial asks for a meeting, and how long it then waits.
type punchPlan int

const (
	noPunch punchPlan = iota
	firstPunch
	usualPunch   // one has worked
	retriedPunch // one has failed; no user waits for it, or there is no other way
)

// punchTime returns how long the caller dials, if the introduction has taken opening.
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

// planPunch also starts the retry of a meeting that has failed, if that is due.
func (d *Dialer) planPunch(leaf *roster.Record) punchPlan {
	if !d.mayPunch() {
		return noPunch
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch p := d.pathOfLocked(leaf); {
	case d.relayOff.Load():
		// This node accepts no copied connection, so every dial tries a meeting.
		return retriedPunch
	case p.punchState == punchWorked:
		return usualPunch
	case p.punchState == punchUntried:
		return firstPunch
	case p.punchRetries.isDue():
		// The user goes through a home now, and a later dial gains from the retry.
		p.punchRetries.postpone(punchBackoff)
		d.Transport.Go(func() { d.retryPunch(leaf) })
	}
	return noPunch
}

// retryPunch ends with a ping, since routers may pass only small packets.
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
