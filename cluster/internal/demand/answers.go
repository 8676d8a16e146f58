package demand

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file decides when the homes have answered a selector. Only then can a lookup reliably report an unknown node
// or an empty group.

// stragglerTime is how long a leaf waits for its second home after the first has answered, in addition to two round
// trips. A home that has just started may not know all leaves yet. The wait is short, so that a frozen home does not
// stall every first lookup.
const stragglerTime = 500 * time.Millisecond

// isKnownLocked reports whether the homes have answered w. d.mu is held.
func (d *Demand) isKnownLocked(w *want) bool {
	_, waits := d.unanswered[w]
	return !waits
}

// IsAwaitedLocked reports whether s has been requested but not yet answered.
func (d *Demand) IsAwaitedLocked(s wire.Selector) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.wants[s]
	return w != nil && !d.isKnownLocked(w)
}

// isAnsweredLocked reports whether enough homes have answered w. For a leaf, one home can be enough, because each home
// reports on the whole cluster. An observer learns from each home only about that home's leaves, so it waits for all
// responsive homes. d.mu is held too.
func (d *Demand) isAnsweredLocked(w *want) bool {
	isLeaf := d.Roster.IsLeaf()
	answered, awaited := false, false
	for _, hc := range d.conns.Homes {
		latest, selects := d.answers[hc]
		switch {
		case latest >= w.number, !selects && hc.Listed: // a connection that this node opened as a member carries all leaves
			answered = true
		case hc.IsLate():
		case isLeaf && !w.firstAnswer.IsZero() && time.Since(w.firstAnswer) > stragglerTime+2*hc.RoundTrip():
		default:
			awaited = true
		}
	}
	if answered && w.firstAnswer.IsZero() {
		w.firstAnswer = time.Now()
	}
	return !awaited && (answered || !isLeaf && !d.presence.IsConnectingLocked())
}

// settleLocked wakes the readers whose selectors have been answered, and reports whether any selectors are still
// unanswered.
func (d *Demand) settleLocked() (isWaiting bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := len(d.unanswered)
	for w := range d.unanswered {
		if d.isAnsweredLocked(w) {
			delete(d.unanswered, w)
		}
	}
	if len(d.unanswered) < before {
		d.Roster.Invalidate()
	}
	return len(d.unanswered) > 0
}

// noteListedLocked is called after a home has sent its full member list.
func (d *Demand) noteListedLocked(*homeconn.Home) {
	d.settleLocked()
	// Wake callers that are waiting for the member list rather than for a selector's answer.
	d.Roster.Wake()
	await.Signal(d.wake)
}

func (d *Demand) handleFrame(hc *homeconn.Home, kind byte, body []byte) error {
	if kind != wire.FrameAnswer {
		return nil
	}
	answer, err := wire.ParseAnswer(body)
	if err != nil {
		return err
	}
	d.mu.Lock()
	if _, selects := d.answers[hc]; selects {
		d.answers[hc] = min(answer.Number, d.number)
		d.markBehindLocked()
		d.counts = wiring.NodeCounts{Alive: int(answer.Alive), Left: int(answer.Left), Failed: int(answer.Failed)}
	}
	d.mu.Unlock()
	await.Signal(d.wake)
	return nil
}

// markBehindLocked updates homeconn.Home.Behind. d.mu is held.
func (d *Demand) markBehindLocked() {
	for hc, latest := range d.answers {
		hc.Behind.Store(latest != d.number)
	}
}

// ExpectsHomeLocked reports whether this leaf has only just started or lost its home, so that a reader should wait for
// the next one.
func (d *Demand) ExpectsHomeLocked() bool {
	return d.conns.IsHomelessLocked() && time.Since(d.lostAt) <= d.presence.Grace()
}

// Count asks the homes how many nodes they list. It returns false if this node tracks all nodes itself or has no
// home. If ctx is done first, it returns the counts from an earlier answer.
func (d *Demand) Count(ctx context.Context) (_ wiring.NodeCounts, ok bool) {
	d.Roster.RLock()
	if !d.isSelectiveLocked() {
		d.Roster.RUnlock()
		return wiring.NodeCounts{}, false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.askLocked()
	d.Roster.RUnlock()
	defer delete(d.unanswered, w)
	for ctx.Err() == nil && !d.Stopping() {
		changed := d.Roster.NextChange()
		if d.isKnownLocked(w) {
			break
		}
		d.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		d.mu.Lock()
	}
	return d.counts, d.counts.Alive > 0
}
