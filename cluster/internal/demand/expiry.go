package demand

import (
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// This file expires unused selectors, and removes the leaves that no selector matches.

const (
	// These constants are how long a selector is kept after its last read. The selector for all leaves is expensive, so
	// it is kept only about as long as a broadcast's connections stay open when idle.
	wantLifetime    = 10 * time.Minute
	wantAllLifetime = 2 * time.Minute

	// probeTime is how long readers have to repeat their reads before an idle selector is dropped. It exceeds the
	// longest interval between shared state rounds on a leaf that saves power.
	probeTime = time.Minute

	// answerPoll is how often unanswered selectors are checked, because no event marks a home as late.
	answerPoll = 100 * time.Millisecond
)

// Run wakes readers and expires selectors until the node stops.
func (d *Demand) Run() {
	for d.isEnabled {
		var due <-chan time.Time
		if pause, ok := d.review(); ok {
			due = time.After(pause)
		}
		select {
		case <-due:
		case <-d.wake:
		case <-d.Ctx.Done():
			return
		}
	}
}

// review wakes the readers of answered selectors and expires idle selectors. It returns the delay until the next
// review, or false if none is needed.
func (d *Demand) review() (delay time.Duration, ok bool) {
	d.Roster.Lock()
	defer d.Roster.Unlock()
	isWaiting := d.settleLocked()
	if d.conns.IsHomelessLocked() {
		// Expire nothing without a home, because expired leaves could not be fetched again. The next home's first
		// answer wakes the loop.
		return 0, false
	}
	next := d.expireLocked()
	if isWaiting {
		return answerPoll, true
	}
	return time.Until(next), !next.IsZero()
}

// expireLocked drops the idle selectors, and returns when the next one expires, or the zero time.
//
// A reader that waits for changes does not repeat its read until it is woken. Readers are therefore woken first, and a
// selector is dropped only if no read follows.
func (d *Demand) expireLocked() (next time.Time) {
	d.mu.Lock()
	var idle []wire.Selector
	for s, w := range d.wants {
		due := w.used.Add(wantLifetime)
		if s == wire.EveryLeaf {
			due = w.used.Add(wantAllLifetime)
		}
		switch {
		case w.holds > 0:
			continue
		case time.Now().Before(due):
		case w.probed.IsZero():
			w.probed = time.Now()
			d.Roster.Wake()
			due = w.probed.Add(probeTime)
		case time.Since(w.probed) < probeTime:
			due = w.probed.Add(probeTime)
		default:
			idle = append(idle, s)
			continue
		}
		if next.IsZero() || due.Before(next) {
			next = due
		}
	}
	d.mu.Unlock()
	if len(idle) > 0 {
		d.dropLocked(idle)
		return time.Now() // review again, because dropLocked may have added selectors for connected leaves
	}
	return next
}

// dropLocked withdraws the given selectors, except any that an open connection to a leaf still needs.
func (d *Demand) dropLocked(idle []wire.Selector) {
	d.needConnectedLocked()
	d.mu.Lock()
	idle = slices.DeleteFunc(idle, func(s wire.Selector) bool { return d.wants[s].probed.IsZero() })
	for _, s := range idle {
		delete(d.unanswered, d.wants[s])
		delete(d.wants, s)
	}
	if len(idle) > 0 {
		d.sendLocked(wire.Want{Drop: idle})
	}
	d.mu.Unlock()
	d.pruneLocked()
}

// needConnectedLocked counts each open connection to a leaf as a read of its name.
func (d *Demand) needConnectedLocked() {
	for name := range d.open.Peers() {
		d.NeedNameLocked(name)
	}
}

// isSelectiveLocked reports whether all homes send only the selected leaves.
func (d *Demand) isSelectiveLocked() bool {
	if !d.IsActiveLocked() {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.answers) > 0 && len(d.answers) == len(d.conns.Homes) && d.wants[wire.EveryLeaf] == nil
}

// SelectionLocked returns the records for which the homes send updates.
func (d *Demand) SelectionLocked() []*roster.Record {
	records := slices.Collect(d.Table.All())
	if !d.IsActiveLocked() {
		return records
	}
	return slices.DeleteFunc(records, func(r *roster.Record) bool { return !d.isSelectedLocked(r.Name) })
}

func (d *Demand) pruneLocked() {
	if !d.isSelectiveLocked() {
		return
	}
	names := make(map[string]bool)
	for r := range d.Table.All() {
		names[r.Name] = true
	}
	d.pruneNamesLocked(slices.Collect(maps.Keys(names))...)
}

// pruneNamesLocked removes each named leaf that no selector matches.
func (d *Demand) pruneNamesLocked(names ...string) {
	if !d.isSelectiveLocked() {
		return
	}
	names = slices.DeleteFunc(names, d.isSelectedLocked)
	if len(names) == 0 {
		return
	}
	d.needConnectedLocked()
	for _, name := range slices.DeleteFunc(names, d.isSelectedLocked) {
		d.Roster.RemoveLocked(d.Table.Instances(name)...)
	}
}

// isSelectedLocked reports whether the homes send updates about the named node.
func (d *Demand) isSelectedLocked(name string) bool {
	instances := d.Table.Instances(name)
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(instances) == 0 || roster.AnyIsMember(instances) || d.wants[wire.LeafNamed(name)] != nil {
		return true
	}
	for s := range d.wants {
		if s.Kind != wire.SelectName && roster.AnyMatches(instances, s) {
			return true
		}
	}
	return false
}
