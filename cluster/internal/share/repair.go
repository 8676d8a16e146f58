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
	// settleTime is how long a change in transit gets to arrive before a digest mismatch triggers a repair.
	settleTime = 100 * time.Millisecond

	// repairBurst is the number of repairs that may run back to back. After that, the limit is one per interval.
	repairBurst = 8

	// repairTime is the delay after a repair, per MiB transferred.
	repairTime = 250 * time.Millisecond

	// futileRounds is the number of digest intervals to wait after a repair that cannot make the digests equal.
	futileRounds = 10
)

// repairHint indicates that a peer may have data that this node lacks.
type repairHint struct {
	peer    Peer
	isValid func() bool // reports whether the hint still applies
}

// suggest queues a repair from a peer, replacing any queued hint. Only compareRegularly may call it.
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

func (sh *Shared) syncLoop() {
	sh.catchUp()
	if m, ok := sh.measure(); ok && m.digest != 0 && !IsReserved(sh.name) {
		sh.countInitialData(m)
		sh.nudge() // let peers fetch this node's initial data
	}
	sh.repairUntil(nil)
}

// countInitialData assigns a sequence number to the data that the state started with, so that peers notice that they
// lack it. It skips this if a peer is known to have the data. Only the first call has an effect.
func (sh *Shared) countInitialData(m measurement) {
	if sh.hasInitialData.Swap(false) && sh.lastMatchOf(m) == 0 {
		sh.sharer.spreader.countUnsent(sh)
	}
}

// repairUntil acts on repair hints until stop is closed or the state is closed. It finishes a repair in progress.
func (sh *Shared) repairUntil(stop <-chan struct{}) {
	rate := pace.Rate{Every: sh.sharer.interval, Burst: repairBurst}
	for {
		source := sh.hints
		if sh.repairDelay != nil {
			// During the delay after a repair, the latest hint waits in the channel.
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

// repair fetches the data that a peer has and this node lacks, and returns the delay before the next repair.
func (sh *Shared) repair(r repairHint) time.Duration {
	s := sh.sharer
	before, ok := sh.measure()
	if !ok || !r.isValid() {
		return 0
	}
	tell, err := sh.ask(r.peer)
	s.count(&s.stats.Repairs, 1)
	s.count(&s.stats.RepairBytes, tell.size)
	pause := repairTime * time.Duration(tell.size) >> 20
	if err != nil {
		s.log.Debug("cannot repair a shared state", "state", sh.name, "err", err)
		if tell.size > 0 && !errors.Is(err, ErrOtherOptions) { // the state rejected the data, and would do so again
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
		// The repair fetched new data, which other peers may lack too.
		sh.nudge()
		sh.nudgeLeaves()
	}
	return pause
}

// isNondeterministic reports whether an unchanged state encodes differently each time, for example because it ranges
// over a Go map.
func (sh *Shared) isNondeterministic() bool {
	if !sh.callers.Enter() {
		return false
	}
	defer sh.callers.Leave()
	version := sh.currentVersion()
	last := sh.describe()
	for range 2 { // retry, because a single difference may come from a change by the application
		next := sh.describe()
		if bytes.Equal(next, last) {
			return false
		}
		last = next
	}
	return sh.currentVersion() == version
}

// An audit is a periodic fetch that runs even without any sign of loss. A constantly changing state needs audits: it
// never compares digests, and tallies do not reveal a change that was never sent or could not be merged. The interval
// is minAuditTime plus the time to transfer the state at auditRate, up to maxAuditTime.
const (
	minAuditTime = 2 * time.Minute
	maxAuditTime = 15 * time.Minute
	auditRate    = 100 // bytes per second
)

func (sh *Shared) isAuditDue() bool {
	pause := min(minAuditTime+time.Duration(sh.knownSize())*time.Second/auditRate, maxAuditTime)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return time.Since(sh.lastAudit) >= pause
}
