package cluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file decides when the homes have answered a selector. Only then can a lookup reliably report an unknown node
// or an empty group.

// stragglerTime is how long a leaf waits for its second home after the first has answered, in addition to two round
// trips. A home that has just started may not know all leaves yet. The wait is short, so that a frozen home does not
// stall every first lookup.
const stragglerTime = 500 * time.Millisecond

type unansweredError struct{ noHome bool }

func (unansweredError) Error() string { return "no home has answered the lookup yet" }
func (unansweredError) Unwrap() error { return ErrNotFetched }

func (e unansweredError) Is(target error) bool { return e.noHome && target == wiring.ErrPartialView }

func (unansweredError) AwaitsHome() {}

// gapLocked returns nil if the table has every node that matches target, so that an empty result can be trusted.
// Otherwise, it returns an error, with NoHome set if no answer is expected soon. isAnswered reports whether the homes
// have answered target's selector. Node.mu is held.
func (d *demand) gapLocked(target string, isAnswered bool) *LookupError {
	n := d.node
	isHomeless := n.homes.isHomelessLocked()
	notJoined := n.checkJoinedLocked()
	switch {
	case isHomeless && !isAnswered && time.Since(n.homes.lostAt) <= n.presence.grace():
		// The leaf has just started or is changing homes, so the reader should wait for the next home.
	case notJoined != nil:
		return &LookupError{Node: target, NoHome: true, Refusal: n.refusalIfAloneLocked(), Err: notJoined}
	case isHomeless || n.homes.isFormerLeafLocked():
		// Fail even if a home answered earlier, because that answer omits the nodes that have joined since.
		return &LookupError{Node: target, NoHome: true, Refusal: n.refusalIfAloneLocked(), Err: unansweredError{noHome: true}}
	case isAnswered && n.settings.Observer && !n.selfLocked().Leaf:
		return n.observerGapLocked(target)
	case isAnswered && (!n.selfLocked().Leaf || n.presence.hasListLocked()):
		return nil
	}
	return &LookupError{Node: target, Err: unansweredError{}}
}

// observerGapLocked returns an error if an observer that is not a leaf may be missing nodes that match target, even
// though the homes have answered. n.mu is held.
func (n *Node) observerGapLocked(target string) *LookupError {
	name := target
	if target == "*" || protocol.IsGroup(target) {
		name = ""
	}
	var why wiring.ObserverGap
	switch {
	case n.presence.missesLeavesLocked(name):
		why = wiring.ErrHomesUnreachable
	case name != "" && n.joiner.catchUpFailed.Load() && !n.joiner.caughtUp.Load() && !n.presence.watchesAnyLocked():
		why = wiring.ErrDownUnknown
	default:
		return nil
	}
	return &LookupError{Node: target, NoHome: true, Refusal: n.refusalIfAloneLocked(), Err: fmt.Errorf("%w%.0w", why, unansweredError{noHome: true})}
}

// gap is like gapLocked, but takes the arguments of Node.FetchServices and registers their selector.
func (d *demand) gap(target, service string) *LookupError {
	n := d.node
	isAnswered := d.need(target, service)
	n.mu.RLock()
	defer n.mu.RUnlock()
	if isAnswered && n.findOrRevokedLocked(target) != nil {
		return nil
	}
	return d.gapLocked(cmp.Or(target, "*"), isAnswered)
}

// isKnownLocked reports whether the homes have answered w. d.mu is held.
func (d *demand) isKnownLocked(w *want) bool {
	_, waits := d.unanswered[w]
	return !waits
}

// isAwaitedLocked reports whether s has been requested but not yet answered. Node.mu is held.
func (d *demand) isAwaitedLocked(s wire.Selector) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.wants[s]
	return w != nil && !d.isKnownLocked(w)
}

// isAnsweredLocked reports whether enough homes have answered w. For a leaf, one home can be enough, because each home
// reports on the whole cluster. An observer learns from each home only about that home's leaves, so it waits for all
// responsive homes. Node.mu and d.mu are held.
func (d *demand) isAnsweredLocked(w *want) bool {
	n := d.node
	isLeaf := n.selfLocked().Leaf
	answered, awaited := false, false
	for _, hc := range n.presence.conns {
		latest, selects := d.answers[hc]
		switch {
		case latest >= w.number, !selects && hc.listed: // a connection that this node opened as a member carries all leaves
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

// settleLocked wakes the readers whose selectors have been answered, and reports whether any selectors are still
// unanswered. Node.mu is held.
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

// noteListedLocked is called after a home has sent its full member list. Node.mu is held.
func (d *demand) noteListedLocked() {
	d.settleLocked()
	// Wake callers that are waiting for the member list rather than for a selector's answer.
	d.node.view.noteChange()
	await.Signal(d.wake)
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
	await.Signal(d.wake)
	return nil
}

// isInSyncLocked reports whether a home has acknowledged every selector change. Until then, the home's entries may
// refer to records that this node has dropped. Node.mu is held.
func (d *demand) isInSyncLocked(hc *homeConn) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	latest, selects := d.answers[hc]
	return !selects || latest == d.number
}

// count asks the homes how many nodes they list. It returns false if this node tracks all nodes itself or has no
// home. If ctx is done first, it returns the counts from an earlier answer.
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
