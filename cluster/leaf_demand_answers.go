package cluster

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// This file decides when the homes have answered a selector, after which "unknown node" and "empty group" are true.

// stragglerTime is how long a leaf waits for its other home after the first answer, in addition to the round trips. A
// home that has just started may not know all leaves yet, but one that is frozen must not delay every first contact.
const stragglerTime = 500 * time.Millisecond

// unansweredError is ErrNotFetched for a selector that no home has answered.
type unansweredError struct{}

func (unansweredError) Error() string { return "no home has answered the lookup yet" }
func (unansweredError) Unwrap() error { return ErrNotFetched }

// AwaitsHome implements wiring.HomeLookup.
func (unansweredError) AwaitsHome() {}

// unansweredErrorLocked returns the error of a read whose selector is not answered. Node.mu is held.
func (d *demand) unansweredErrorLocked(target string) *LookupError {
	n := d.node
	d.mu.Lock()
	defer d.mu.Unlock()
	isCutOff := len(n.presence.conns) == 0 && time.Since(d.lostHome) > n.presence.grace()
	e := &LookupError{Node: target, NoHome: isCutOff, Err: unansweredError{}}
	if isCutOff {
		e.Refusal = n.refusalIfAloneLocked()
	}
	return e
}

// isKnownLocked reports whether the table has the leaves of w. A leaf that has not joined yet has no cluster to ask.
// Node.mu and d.mu are held.
func (d *demand) isKnownLocked(w *want) bool {
	_, waits := d.unanswered[w]
	return !waits || d.node.publisher.saysLeafLocked() && !d.node.homes.isAdmittedLocked()
}

// isAwaitedLocked reports whether s has been asked for, and is not answered yet. Node.mu is held.
func (d *demand) isAwaitedLocked(s wire.Selector) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.wants[s]
	return w != nil && !d.isKnownLocked(w)
}

// isAnsweredLocked reports whether enough homes have answered w. Each home of a leaf lists the whole cluster, whereas an
// observer that watches the homes needs all of them. Node.mu and d.mu are held.
func (d *demand) isAnsweredLocked(w *want) bool {
	n := d.node
	isLeaf := n.publisher.saysLeafLocked()
	answered, awaited := false, false
	for _, hc := range n.presence.conns {
		latest, selects := d.answers[hc]
		switch {
		case latest >= w.number, !selects && hc.listed: // an older home sends every leaf
			answered = true
		case hc.conn.IsLate():
		case isLeaf && !w.firstAnswer.IsZero() && time.Since(w.firstAnswer) > stragglerTime+2*hc.conn.RoundTrip():
		default:
			awaited = true
		}
	}
	if answered && w.firstAnswer.IsZero() {
		w.firstAnswer = time.Now()
	}
	return !awaited && (answered || !isLeaf && !n.presence.isConnectingLocked())
}

// settleLocked wakes the readers whose selectors are answered by now, and reports whether others still wait. Node.mu is
// held.
func (d *demand) settleLocked() (isWaiting bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := len(d.unanswered)
	for w := range d.unanswered {
		if d.isAnsweredLocked(w) {
			delete(d.unanswered, w)
		}
	}
	if len(d.unanswered) < before {
		d.node.view.advance()
		d.node.view.noteChange()
	}
	return len(d.unanswered) > 0
}

// noteListedLocked follows the whole list of a home, which is the only answer that an older one gives. Node.mu is held.
func (d *demand) noteListedLocked() {
	d.settleLocked()
	trySend(d.wake, struct{}{})
}

func (d *demand) homeFrame(hc *homeConn, kind byte, body []byte) error {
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
		d.alive = int(answer.Alive)
	}
	d.mu.Unlock()
	trySend(d.wake, struct{}{})
	return nil
}

// isInStepLocked reports whether a home has answered every change of the selectors. Until then, its entries may assume
// records that this node has dropped. Node.mu is held.
func (d *demand) isInStepLocked(hc *homeConn) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	latest, selects := d.answers[hc]
	return !selects || latest == d.number
}

// countAlive returns the number of live nodes in the cluster, including the leaves that this node does not track. If no
// home answers before ctx is done, the result is the latest known count.
func (d *demand) countAlive(ctx context.Context) int {
	n := d.node
	n.mu.RLock()
	tracked := n.table.Live - n.table.Observers
	if !d.isActiveLocked() || len(n.presence.conns) == 0 {
		n.mu.RUnlock()
		return tracked
	}
	d.mu.Lock()
	w := d.askLocked()
	d.mu.Unlock()
	n.mu.RUnlock()
	for {
		changed := n.view.nextChange()
		d.mu.Lock()
		_, waits := d.unanswered[w]
		if ctx.Err() != nil || n.ended.Load() {
			delete(d.unanswered, w)
			waits = false
		}
		alive := max(d.alive, tracked)
		d.mu.Unlock()
		if !waits {
			return alive
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
