package cluster

import (
	"slices"
	"time"
)

// This file has the states of a leaf's search for homes: where the leaf stands (phase), and what it believes about
// its own network (outage).

// phase is where a leaf stands with its homes.
//
//	from          to          when
//	unadmitted    online      the first home has sent its member list
//	online        late        the echoes of all homes are overdue
//	late          online      an echo arrives, or a home accepts a new connection
//	online, late  eager       the last connection ends
//	eager         patient     eagerTime has passed
//	patient       eager       the host's network or the identity changes, or the host has slept
//	eager         online      a home accepts a connection
//	patient       online      the same
//	any           unadmitted  the node becomes a member
//
// A connection that ends before its member list starts no new eagerTime. So a patient leaf is patient again at once.
type phase int

const (
	phaseUnadmitted phase = iota // a member, or a leaf in its first join; keep makes no attempts
	phaseOnline                  // a home answers; further ones are sought with growing pauses
	phaseLate                    // connected, but no home answers; the leaf dials as if it had none
	phaseEager                   // without a home, and dialing every second
	phasePatient                 // the same, but it may rest in between; see rest.go
)

// phaseLocked derives the phase. It is not stored, since the clock alone makes some transitions. Node.mu is held.
func (h *homes) phaseLocked() phase {
	switch {
	case !h.admitted:
		return phaseUnadmitted
	case h.isOnlineLocked():
		return phaseOnline
	case len(h.conns) > 0:
		return phaseLate
	case time.Now().After(h.eagerUntil):
		return phasePatient
	}
	return phaseEager
}

// isOnlineLocked reports whether some home answers. n.mu is held.
func (h *homes) isOnlineLocked() bool {
	return slices.ContainsFunc(h.conns, func(hc *homeConn) bool { return !hc.conn.IsLate() })
}

// isHomelessLocked reports whether this node is a leaf that hears of no other node. Node.mu is held.
func (h *homes) isHomelessLocked() bool {
	return h.node.publisher.saysLeafLocked() && len(h.conns) == 0
}

// isAdmittedLocked reports whether a home has taken this node since it became a leaf. Node.mu is held.
func (h *homes) isAdmittedLocked() bool { return h.admitted }

// networkState is what a leaf's attempts say about its own network.
//
//	from  to    when                                                             method
//	up    down  no home answers, and neither does a member that was no home      noteSilence
//	down  back  an attempt gets a TCP connection; the former homes' turn begins  noteConnected
//	back  up    a home answers                                                   noteOnline
type networkState int

const (
	networkUp networkState = iota
	networkDown
	networkBack // further silence is that of single members, so the former homes get only one turn
)

// outage decides between a leaf's former homes and other members. While no home answers, the leaf's own network is the
// likely cause, and the leaf should return to the same homes. But both may have gone.
type outage struct {
	network     networkState
	round       int       // of attempts, since a home last answered or the network came back
	formersTurn time.Time // until when only former homes are taken
}

func (o *outage) noteSilence() {
	if o.network == networkUp {
		o.network = networkDown
	}
}

func (o *outage) noteConnected() {
	if o.network == networkDown {
		o.network = networkBack
		o.round = 0
		o.formersTurn = time.Now().Add(2 * attemptGap)
	}
}

func (o *outage) noteOnline() {
	if o.network == networkBack {
		o.network = networkUp
	}
}

// isFormersTurn reports whether the network has only just come back.
func (o *outage) isFormersTurn() bool { return time.Now().Before(o.formersTurn) }

// isOthersRound reports whether other members are dialed before the former homes, as in every third round.
func (o *outage) isOthersRound() bool { return o.round%3 == 2 }
