package leaf

import "time"

// phase is the state of a leaf's connections to its homes. The transitions are:
//   - unadmitted to online, when the first home has sent its member list;
//   - online to late, when the heartbeat replies of all homes are overdue;
//   - late to online, when a reply arrives or a home accepts a new connection;
//   - online or late to eager, when the last connection closes;
//   - eager to lazy, after eagerTime;
//   - lazy to eager, when the host's network or the identity changes, or the host resumes from suspend;
//   - eager or lazy to online, when a home accepts a connection;
//   - any phase to unadmitted, when the node becomes a member.
//
// A connection that closes before its member list has arrived does not restart eagerTime, so a lazy leaf immediately
// becomes lazy again.
type phase int

const (
	phaseUnadmitted phase = iota // a member, or a leaf during its first join; Run makes no attempts
	phaseOnline                  // a home is responsive; additional homes are dialed with backoff
	phaseLate                    // connected, but no home is responsive; the leaf dials as if it had none
	phaseEager                   // without a home, and dialing every second
	phaseLazy                    // without a home, and allowed to sleep between attempts; see powersave.go
)

// phaseLocked computes the current phase. The phase is not stored, because some transitions depend only on time.
func (l *Leaf) phaseLocked() phase {
	switch {
	case !l.admitted:
		return phaseUnadmitted
	case l.Conns.IsOnlineLocked():
		return phaseOnline
	case len(l.uplinks) > 0:
		return phaseLate
	case time.Now().After(l.eagerUntil):
		return phaseLazy
	}
	return phaseEager
}

// IsAdmittedLocked reports whether a home has accepted this node since it became a leaf.
func (l *Leaf) IsAdmittedLocked() bool { return l.admitted }

// networkState is the state of a leaf's own network, as inferred from its connection attempts. The transitions are:
//   - up to down, when neither a home nor another member responds (noteSilence);
//   - down to back, when an attempt gets a TCP connection, which briefly gives the former homes priority
//     (noteConnected);
//   - back to up, when a home responds (noteOnline).
type networkState int

const (
	networkUp networkState = iota
	networkDown
	networkBack // reachable again; further timeouts do not count as a new outage
)

// outage decides whether a leaf dials its former homes or other members. If no home responds, the likely cause is the
// leaf's own network, and the leaf should return to the same homes. Other members must be tried too, because both
// homes may have failed.
type outage struct {
	network           networkState
	round             int       // rounds of attempts since a home last responded or the network came back
	preferFormerUntil time.Time // only former homes are accepted until this time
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
		o.preferFormerUntil = time.Now().Add(2 * attemptGap)
	}
}

func (o *outage) noteOnline() {
	if o.network == networkBack {
		o.network = networkUp
	}
}

func (o *outage) prefersFormer() bool { return time.Now().Before(o.preferFormerUntil) }

// isOthersRound reports whether other members are dialed before the former homes, which happens every third round.
func (o *outage) isOthersRound() bool { return o.round%3 == 2 }
