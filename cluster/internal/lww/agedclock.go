package lww

import (
	"fmt"
	"time"
)

// When the time of day steps back, either it is wrong now or it was wrong before, and a node cannot tell which. So the
// clock of an Aged goes on from where it was: keys keep expiring, and none returns. It follows the step only once a
// peer's clock confirms it.

// steadyClock is the time of day without its steps back.
type steadyClock struct {
	base   uint64 // its time at that uptime
	uptime time.Duration
	last   uint64 // the latest reading
}

// slew makes a steadyClock that is ahead lose one part in so many, until the time of day has caught up.
const slew = 64

func (c *steadyClock) set(config Config, now uint64) { *c = steadyClock{now, config.Uptime(), now} }

func (c *steadyClock) read(config Config) uint64 {
	elapsed := micros(config.Uptime() - c.uptime)
	c.last = c.base + elapsed - elapsed/slew
	if day := config.stamp(); day >= c.last {
		c.set(config, day)
	}
	return c.last
}

// isClockAheadLocked reports whether the map's clock is too far ahead of the time of day to leave that to the slew.
func (m *Aged) isClockAheadLocked(now uint64) bool {
	tolerated := min(max(m.age/2, micros(5*time.Second)), micros(farAhead))
	return excess(now, m.config.stamp()) > tolerated
}

// compareClocks sets the map's clock back if a peer's time is much nearer to the time of day than to that clock.
func (m *Aged) compareClocks(theirs uint64) {
	m.mu.Lock()
	now := m.expireLocked()
	day := m.config.stamp()
	step := excess(now, day)
	confirmed := m.isClockAheadLocked(now) && max(theirs, day)-min(theirs, day) < min(step/4, micros(farAhead))
	if confirmed {
		m.rewindLocked(day, step)
	}
	m.mu.Unlock()
	if confirmed {
		m.config.Warn("this node's clock was ahead; refetching shared map keys that expired too early",
			"ahead", duration(step).Round(time.Second))
	}
}

// rewindLocked sets the clock back by a step. Entries that peers reject for their stamps move with it.
func (m *Aged) rewindLocked(now, step uint64) {
	old := m.clone(nil)
	for _, w := range m.watchers {
		w.suspendLocked()
	}
	m.view = view{}
	m.generations = newGenerations()
	m.size.Store(0)
	m.live, m.held = 0, 0

	m.clock.set(m.config, now)
	m.expireLocked()
	m.dropLocked()
	for e := range old.table.All() {
		if isTooFarAhead(e, now) {
			e.Stamp = max(excess(writtenAt(e), step), defaultStamp+1) + e.TTL
		}
		if !m.generations.hasDropped(e) {
			m.putLocked(entry{}, e, now)
		}
	}
	m.rewrite = m.touchLocked()
	m.rewound = true
}

// isTooFarAhead reports whether replicas reject e for the time of its write. Without a limit, a clock that is a year
// ahead would fill them all for a year.
func isTooFarAhead(e entry, now uint64) bool { return writtenAt(e) > now+max(e.TTL, micros(farAhead)) }

// futureError rejects an entry that is too far ahead.
type futureError struct {
	key   string
	ahead uint64
}

func (e futureError) Error() string {
	return fmt.Sprintf("the write of %q is %v in the future, and would outlive the maximum age; synchronize the nodes' clocks",
		e.key, duration(e.ahead).Round(time.Second))
}
