package cluster

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/wiring"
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
		d.counts = wiring.NodeCounts{Alive: int(answer.Alive), Left: int(answer.Left), Failed: int(answer.Failed)}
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

// count asks the homes how many nodes they list. It reports false if this node lists them all, or has no home to ask.
// If ctx is done first, the result is that of an earlier answer.
func (d *demand) count(ctx context.Context) (_ wiring.NodeCounts, ok bool) {
	n := d.node
	n.mu.RLock()
	if !d.isSelectiveLocked() {
		n.mu.RUnlock()
		return wiring.NodeCounts{}, false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.askLocked()
	n.mu.RUnlock()
	defer delete(d.unanswered, w)
	for ctx.Err() == nil && !n.stopping() {
		changed := n.view.nextChange()
		if _, waits := d.unanswered[w]; !waits {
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
