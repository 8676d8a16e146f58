package share

import (
	"bytes"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// settleTime is what a change on its way gets before a different digest counts.
	settleTime = 100 * time.Millisecond

	// repairBurst is the number of repairs that may follow each other at once. After that there is one an interval.
	repairBurst = 8

	// repairTime is the pause after a repair for each MiB that it took.
	repairTime = 250 * time.Millisecond

	// futileRounds is the pause, in intervals, after a repair that will not make digests equal.
	futileRounds = 10
)

// repairHint says that a peer may have news.
type repairHint struct {
	peer    Peer
	isValid func() bool // whether that is still so
}

// suggest names a peer to ask, in place of one that waits. Only compareRegularly calls it.
func (sh *Shared) suggest(from wire.Instance, holds func() bool) {
	peer, ok := sh.sharer.cluster.Find(sh.name, from)
	if !ok || !peer.Writes || sh.conflictWith(peer) != nil {
		return
	}
	select {
	case <-sh.hints:
	default:
	}
	sh.hints <- repairHint{peer, holds}
}

// syncLoop catches up, and then repairs the state until the sharing ends.
func (sh *Shared) syncLoop() {
	sh.catchUp()
	if m, ok := sh.measure(); ok && m.digest != 0 && !IsReserved(sh.name) {
		sh.countInitialData(m)
		sh.nudge() // for what this node has brought along
	}
	sh.repairUntil(nil)
}

// countInitialData gives the data that a state began with a number, once, unless a peer is known to have it.
func (sh *Shared) countInitialData(m measurement) {
	if sh.hasInitialData.Swap(false) && sh.lastMatchOf(m) == 0 {
		sh.sharer.spreader.countUnsent(sh)
	}
}

// repairUntil follows rumours until stop is closed or the sharing ends. A repair that is under way is finished.
func (sh *Shared) repairUntil(stop <-chan struct{}) {
	rate := pace.Rate{Every: sh.sharer.interval, Burst: repairBurst}
	for {
		source := sh.hints
		if sh.repairDelay != nil {
			// During the pause after a repair, the latest rumour waits in the channel.
			source = nil
		}
		select {
		case r := <-source:
			if sh.repairs.Allow("", rate) && await.Sleep(sh.ctx, settleTime) {
				sh.repairDelay = time.After(sh.repair(r))
			}
		case <-sh.repairDelay:
			sh.repairDelay = nil
		case <-stop:
			return
		case <-sh.ctx.Done():
			return
		}
	}
}

// repair fetches what a peer has beyond this node, and returns the pause before the next repair.
func (sh *Shared) repair(r repairHint) time.Duration {
	s := sh.sharer
	before, ok := sh.measure()
	if !ok || !r.isValid() {
		// The state is closed, or the change was only late and has arrived.
		return 0
	}
	tell, err := sh.ask(r.peer)
	s.count(&s.stats.Repairs, 1)
	s.count(&s.stats.RepairBytes, tell.size)
	pause := repairTime * time.Duration(tell.size) >> 20
	if err != nil {
		s.log.Debug("cannot repair a shared state", "state", sh.name, "err", err)
		if tell.size > 0 && !errors.Is(err, ErrOtherOptions) { // the state has rejected it, and will do so again
			pause += futileRounds * s.interval
		}
		return pause
	}
	sh.stamp(&sh.lastAudit)
	if tell.size == 0 {
		return 0
	}
	if sh.isNondeterministic() {
		s.log.Warn("two snapshots of an unchanged shared state differ, so nodes keep fetching it; make Snapshot deterministic by sorting its output", "state", sh.name)
		return pause + futileRounds*s.interval
	}
	if after, ok := sh.measure(); ok && after.digest != before.digest {
		// The repair has brought news, which other peers may lack too.
		sh.nudge()
		sh.nudgeLeaves()
	}
	return pause
}

// isNondeterministic reports whether the state describes itself differently each time, as one does that ranges over a map.
func (sh *Shared) isNondeterministic() bool {
	if !sh.callers.Enter() {
		return false
	}
	defer sh.callers.Leave()
	version := sh.currentVersion()
	last := sh.describe()
	for range 2 { // its owner may just have changed it, but hardly twice
		next := sh.describe()
		if bytes.Equal(next, last) {
			return false
		}
		last = next
	}
	return sh.currentVersion() == version
}

// An audit is a fetch without a sign of loss. A state that never rests compares no digests, and counts do not show a
// change that was never sent, or could not be merged. An audit is due after minAuditTime and the time in which
// auditRate pays for the whole state, or after maxAuditTime.
const (
	minAuditTime = 2 * time.Minute
	maxAuditTime = 15 * time.Minute
	auditRate    = 100 // bytes a second
)

func (sh *Shared) isAuditDue() bool {
	pause := min(minAuditTime+time.Duration(sh.knownSize())*time.Second/auditRate, maxAuditTime)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return time.Since(sh.lastAudit) >= pause
}
