package dial

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This file decides whether and how a dial asks for a meeting.

var meetingPauses = await.Backoff{Min: 10 * time.Second, Max: time.Hour}

// meetingState is what the meetings with one leaf have shown.
type meetingState int

const (
	meetingUntried meetingState = iota
	meetingWorked
	meetingFailed // users go through a home at once, and it is tried again beside them
)

// noteMeetingFailed forgives one failure after a success.
func (p *path) noteMeetingFailed() {
	switch p.meeting {
	case meetingWorked:
		p.meeting = meetingUntried
	case meetingUntried:
		p.meeting = meetingFailed
		p.meetings.postpone(meetingPauses)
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

func (m meeting) otherStart() start {
	if m.lag > 0 {
		return together
	}
	return afterTheLeaf
}

// meetingPlan says whether a dial asks for a meeting, and how long it then waits.
type meetingPlan int

const (
	noMeeting meetingPlan = iota
	firstMeeting
	usualMeeting   // one has worked
	retriedMeeting // one has failed; no user waits for it, or there is no other way
)

// punchTime returns how long the caller dials, if the introduction has taken opening.
func (plan meetingPlan) punchTime(opening time.Duration) time.Duration {
	switch plan {
	case firstMeeting:
		return quickPunch
	case usualMeeting, retriedMeeting:
		return min(quickPunch+opening, maxPunch)
	}
	return 0
}

func (d *Dialer) mayMeet() bool {
	return d.Transport.Machine != nil && d.LeafDirect && !d.isCalledBack()
}

// planMeeting also starts the retry of a meeting that has failed, if that is due.
func (d *Dialer) planMeeting(leaf *roster.Record) meetingPlan {
	if !d.mayMeet() {
		return noMeeting
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch p := d.pathOfLocked(leaf); {
	case d.relayOff.Load():
		// This node accepts no copied connection, so every dial tries a meeting.
		return retriedMeeting
	case p.meeting == meetingWorked:
		return usualMeeting
	case p.meeting == meetingUntried:
		return firstMeeting
	case p.meetings.isDue():
		// The user goes through a home now, and a later dial gains from the retry.
		p.meetings.postpone(meetingPauses)
		d.Transport.Go(func() { d.retryMeeting(leaf) })
	}
	return noMeeting
}

// retryMeeting ends with a ping, since routers may pass only small packets.
func (d *Dialer) retryMeeting(leaf *roster.Record) {
	var taken underlay.RouteKind
	err := d.ping(d.Transport.Context(), leaf, requestTime, func(ctx context.Context) (found, error) {
		f, err := d.askHomes(ctx, Request{To: leaf, use: forProbe}, retriedMeeting)
		taken = f.kind
		return f, err
	})
	if err != nil || taken != underlay.RoutePunched {
		return
	}
	d.update(leaf, func(p *path) {
		p.meeting = meetingWorked
		p.meetings = retries{}
	})
}
