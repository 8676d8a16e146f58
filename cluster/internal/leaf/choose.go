package leaf

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// This file chooses a leaf's homes. A leaf prefers its previous homes, so that reconnecting after a sleep or an outage
// needs no cluster-wide update, even if a thousand leaves reconnect together.

const (
	// wantedHomes is how many homes a leaf keeps, unless it is an observer. The leaf_homes check of "parley doctor" and
	// the manual assume this number.
	wantedHomes = 2

	// attemptGap is how long the leaf waits for an unanswered attempt before it starts another. The kernel retransmits
	// a SYN with exponential backoff, so a new attempt detects sooner that the network is back.
	attemptGap    = time.Second
	maxAttemptGap = 16 * time.Second
	maxSpareGap   = 10 * time.Minute // maximum backoff for a member while the leaf has another home
)

// attemptRate limits attempts that fail immediately, for example because there is no route.
var attemptRate = pace.Rate{Every: 250 * time.Millisecond, Burst: 8}

func (l *Leaf) wake() { await.Signal(l.wakeup) }

func (l *Leaf) wanted() int {
	if l.Observer {
		return 1
	}
	return wantedHomes
}

// Run replaces lost and unresponsive homes until the node stops.
func (l *Leaf) Run() {
	for {
		l.findHomes()
		select {
		case <-l.wakeup:
		case <-l.Ctx.Done():
			return
		}
	}
}

func (l *Leaf) findHomes() {
	attempts, cancel := context.WithCancel(l.Ctx)
	defer cancel() // abandon pending attempts, for example if a late home has responded after all
	var candidates []*roster.Record
	var listed time.Time
	var version uint64
	var policy <-chan struct{} // the value of Roster.TrustChanged when candidates was computed
	var woke time.Time         // when the latest power-saving sleep ended
	for l.needsHomes() && !l.Stopping() {
		if time.Since(woke) >= wakeTime && l.sleep(l.Ctx) {
			woke = time.Now()
		}
		if now := l.Roster.Version(); now != version || policy != l.Roster.TrustChanged() || time.Since(listed) > part.ReloadInterval {
			policy = l.Roster.TrustChanged()
			candidates = l.Conns.Candidates()
			listed = time.Now()
			version = now
		}
		delay := attemptRate.Every
		if urgent := l.startAttempts(attempts, slices.Clone(candidates)); !urgent {
			delay = l.untilNextAttempt()
		}
		select {
		case <-time.After(delay):
		case <-l.wakeup:
		case <-l.Ctx.Done():
		}
	}
}

// untilNextAttempt returns how long findHomes may sleep while a home is responsive and no member is due for an
// attempt.
func (l *Leaf) untilNextAttempt() time.Duration {
	l.Roster.RLock()
	defer l.Roster.RUnlock()
	if slices.ContainsFunc(l.uplinks, func(hc *uplink) bool { return hc.IsLate() }) {
		return l.Clock.Heartbeat // poll, because no event signals that a late home has responded
	}
	pause := l.Clock.Until(part.ReloadInterval) // recheck after the next identity reload, which may allow other homes
	if wait := time.Until(l.redialAt); wait > 0 {
		pause = min(pause, wait)
	}
	for _, t := range l.tried {
		if wait := time.Until(t.next); wait > 0 {
			pause = min(pause, wait)
		}
	}
	return pause
}

// needsHomes reports whether this node is a leaf that has too few good homes, or has a home whose heartbeat reply is
// late. If there are enough good homes, needsHomes closes the surplus connections. It lets a late connection time out
// instead, because only the timeout also closes the connections relayed through that home.
func (l *Leaf) needsHomes() bool {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	switch l.phaseLocked() {
	case phaseUnadmitted:
		// A member needs no home, and a leaf finds its first one by Join.
		return false
	case phaseOnline:
		l.outage.noteOnline()
	}
	kept := slices.DeleteFunc(slices.Clone(l.uplinks), func(hc *uplink) bool { return !l.isGoodLocked(hc) || !hc.Listed })
	if len(kept) < l.wanted() {
		return true
	}
	slices.SortStableFunc(kept, func(a, b *uplink) int { return compareBool(a.yields, b.yields) })
	late := false
	for _, hc := range l.uplinks {
		switch {
		case hc.IsLate():
			late = true
		case !hc.Listed && !l.Table.Current(hc.Name).Alive():
			// The other homes do not list this home as alive. Keep it until its member list arrives, so that Introduce
			// can send its record to the other homes.
		case !hc.Listed && kept[len(kept)-1].yields:
			// This new home will replace one that asked to be replaced, once its member list is complete.
		case !slices.Contains(kept[:l.wanted()], hc):
			// The home is temporary, has left, or is surplus.
			hc.Close()
		}
	}
	clear(l.tried)
	return late
}

func (l *Leaf) isGoodLocked(hc *uplink) bool {
	home := l.Table.Current(hc.Name)
	return !hc.temporary && !hc.IsLate() && (home == nil || home.Status != roster.Left)
}

// missingLocked returns how many more attempts the leaf should start now, and whether any are in progress.
func (l *Leaf) missingLocked() (missing int, inProgress bool) {
	missing = l.wanted()
	for _, hc := range l.uplinks {
		if l.isGoodLocked(hc) {
			missing--
		}
	}
	for _, t := range l.tried {
		if t.inProgress() {
			missing--
			inProgress = true
		}
	}
	return missing, inProgress
}

// startAttempts dials one candidate for each missing home, and reports whether it should be called again soon. It
// returns false if a home is responsive and no member is due for an attempt.
func (l *Leaf) startAttempts(ctx context.Context, candidates []*roster.Record) (urgent bool) {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	online := l.Conns.IsOnlineLocked()
	maps.DeleteFunc(l.tried, func(name string, _ *dialState) bool { return l.Table.Current(name) == nil })
	if online && time.Now().Before(l.redialAt) {
		return false
	}
	missing, inProgress := l.missingLocked()
	if online {
		l.outage.round = 0
	} else { // unanswered attempts cause no backoff while offline, so rotate through the members
		slices.SortStableFunc(candidates, func(a, b *roster.Record) int { return l.unansweredAtLocked(a).Compare(l.unansweredAtLocked(b)) })
	}

	othersFirst := l.outage.isOthersRound()
	former := l.Roster.SelfLocked().HomeList.Homes
	slices.SortStableFunc(candidates, func(a, b *roster.Record) int {
		return compareBool(slices.Contains(former, a.Name) == othersFirst, slices.Contains(former, b.Name) == othersFirst)
	})
	started := false
	for _, r := range candidates {
		t := l.dialStateOfLocked(r)
		if missing <= 0 || l.Conns.IsHomeLocked(r.Name) || t.inProgress() || time.Now().Before(t.next) {
			continue
		}
		if !l.Limiter.Allow("home attempt", attemptRate) {
			return true
		}
		l.tried[r.Name] = t
		t.begun = time.Now()
		if online { // delay this member, so that another is tried next
			t.next = time.Now().Add(2 * attemptGap)
		}
		l.Go(func() { l.tryHome(ctx, r, t, online) })
		missing--
		started = true
	}
	if started {
		l.outage.round++
	}
	if started || inProgress || !online {
		return true
	}
	if missing > 0 { // no better member accepts this leaf, so keep the temporary homes
		for _, hc := range l.uplinks {
			hc.temporary = false
		}
	}
	// No lost home is being retried, so remove the lost homes from the HomeList.
	l.updateHomeListLocked(dropLostHomes)
	return false
}

// compareBool sorts false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
