package lww

import (
	"fmt"
	"time"
)

// When the wall clock jumps backward, a node cannot tell whether the old or the new time is wrong. The clock of an Aged
// map therefore continues from where it was, so that keys keep expiring and none reappears. The map adopts the new time
// only once a peer's clock confirms it.

// steadyClock follows the wall clock, but ignores backward jumps.
type steadyClock struct {
	base   uint64 // the clock's value when Config.Uptime returned uptime
	uptime time.Duration
	last   uint64
}

// A steadyClock that is ahead runs slow by one part in slew, until the wall clock has caught up.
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

// isClockAheadLocked reports whether the map's clock is too far ahead of the wall clock to be corrected by slewing.
func (m *Aged) isClockAheadLocked(now uint64) bool {
	tolerated := min(max(m.age/2, micros(5*time.Second)), micros(farAhead))
	return excess(now, m.config.stamp()) > tolerated
}

// compareClocks sets the map's clock back if a peer's time is much closer to the wall clock than to the map's clock.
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

// rewindLocked sets the clock back by step. Entries whose stamps peers would reject as too far ahead are shifted back
// as well.
func (m *Aged) rewindLocked(now, step uint64) {
	old := m.clone(nil)
	for _, w := range m.watchers {
		w.suspendLocked()
	}
	m.view = view{}
	m.decoded.Clear()
	m.decodedCount.Store(0)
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

// isTooFarAhead reports whether e was written so far in the future that replicas reject it. Without this limit, a
// node whose clock is a year ahead would fill every replica for a year.
func isTooFarAhead(e entry, now uint64) bool { return writtenAt(e) > now+max(e.TTL, micros(farAhead)) }

type futureError struct {
	key   string
	ahead uint64
}

func (e futureError) Error() string {
	return fmt.Sprintf("the write of %q is %v in the future, and would outlive the maximum age; synchronize the nodes' clocks",
		e.key, duration(e.ahead).Round(time.Second))
}
