package outbox

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// This file schedules suspects, which are the jobs that were in a worker when it crashed. A member runs a suspect alone
// in a worker. The pool gives each member only one at a time, so that the others cannot be lost in the next crash.

const (
	// maxIsolationGap limits the time between two suspects at a member, in which ordinary jobs get its slots. It exceeds
	// the interval at which a member checks the slots of waiting senders.
	maxIsolationGap = 500 * time.Millisecond

	// suspectPause is how long suspects wait after the only available member turned out to have one already.
	suspectPause = time.Second
)

// isolation is a pool's state for scheduling suspects.
type isolation struct {
	members []string // that have a suspect
	paused  bool
}

func (x *isolation) isAt(member string) bool { return slices.Contains(x.members, member) }

// suspectsAllowedLocked returns how many suspects a backlog may offer now. o.mu is held.
func (p *pool) suspectsAllowedLocked() int {
	if len(p.isolation.members) == 0 || p.maySpreadIsolationLocked() && !p.isolation.paused {
		return 1
	}
	return 0
}

// maySpreadIsolationLocked reports whether one more member may get a suspect. Half of the members are kept for ordinary
// jobs, because a suspect can run for long, hang, or wait for the result of an ordinary job. o.mu is held.
func (p *pool) maySpreadIsolationLocked() bool {
	isolating := 0
	for _, member := range p.members {
		if p.isolation.isAt(member) {
			isolating++
		}
	}
	return len(p.isolation.members) == 0 || 2*isolating < len(p.members)
}

// avoidedByLocked returns the members that should not get the messages of b. o.mu is held.
func (p *pool) avoidedByLocked(b *backlog) []string {
	if !b.key.suspect || len(p.isolation.members) == 0 {
		return b.avoid
	}
	return slices.Clone(p.isolation.members)
}

// admitSuspectLocked reports whether member may get a suspect. A feed falls back to the members that it should avoid,
// and would choose the same one again immediately, so a refusal pauses the suspects. o.mu is held.
func (p *pool) admitSuspectLocked(member string) bool {
	if !p.isolation.isAt(member) {
		return p.maySpreadIsolationLocked() // several backlogs may have offered a suspect concurrently
	}
	if !p.isolation.paused {
		p.isolation.paused = true
		p.o.tasks.Go(func() {
			await.Sleep(p.ctx, suspectPause)
			p.o.mu.Lock()
			defer p.o.mu.Unlock()
			p.isolation.paused = false
			p.reofferSuspectsLocked()
		})
	}
	return false
}

// reofferSuspectsLocked replaces the feeds of the suspects, because the members that a feed avoids are fixed. o.mu is held.
func (p *pool) reofferSuspectsLocked() {
	for _, ts := range p.topics {
		for _, b := range ts.backlogs {
			if b.key.suspect {
				p.closeFeedLocked(b)
				p.offerLocked(b)
			}
		}
	}
}

// beginIsolationLocked keeps other suspects away from member if t has one. The caller must call end after the attempt,
// without the lock. end first waits for a gap that keeps ordinary jobs from starving. o.mu is held.
func (t *task) beginIsolationLocked(member string) (end func()) {
	if !t.suspect {
		return func() {}
	}
	started, x := time.Now(), &t.isolation
	x.members = append(x.members, member)
	t.reofferSuspectsLocked()
	return func() {
		await.Sleep(t.ctx, min(time.Since(started), maxIsolationGap))
		t.o.mu.Lock()
		defer t.o.mu.Unlock()
		i := slices.Index(x.members, member)
		x.members = slices.Delete(x.members, i, i+1)
		t.reofferSuspectsLocked()
	}
}
