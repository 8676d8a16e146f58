package trust

import (
	"crypto/x509"
	"net/netip"
	"slices"
	"time"
)

// catchUpStatus is a snapshot of the members' answers during a catchUp. It decides whether the node may stop waiting.
type catchUpStatus struct {
	now            time.Time
	timeout, grace time.Duration
	attempts       []attempt // in order of their start
	remembered     []Contact
	listed         []Contact                      // members that are listed as alive
	nameOf         func(*x509.Certificate) string // returns "" unless the certificate is currently known to be a member's

	answers []attempt // the first answer from each member, in order of completion
}

func (t *catchUpStatus) count() {
	byEnd := slices.SortedFunc(slices.Values(t.attempts), func(a, b attempt) int { return a.finished.Compare(b.finished) })
	counted := map[string]bool{"": true}
	for _, a := range byEnd {
		if name := t.nameOf(a.outcome.peer); !counted[name] {
			counted[name] = true
			t.answers = append(t.answers, a)
		}
	}
}

// enoughAnswers is the number of received or expected answers at which a catch-up stops asking more nodes. Seeds and up
// to maxPerSource remembered members are asked regardless.
const enoughAnswers = 3

func (t *catchUpStatus) toAsk() (addrs []netip.AddrPort) {
	latest := make(map[netip.AddrPort]attempt)
	for _, a := range t.attempts {
		if a.addr.IsValid() {
			latest[a.addr] = a
		}
	}
	expected := len(t.answers)
	for addr, a := range latest {
		if t.needsRetry(a) {
			addrs = append(addrs, addr)
		}
		if a.finished.IsZero() && t.now.Sub(a.started) < t.grace {
			expected++
		}
	}
	add := func(addr netip.AddrPort) {
		if _, asked := latest[addr]; !asked {
			latest[addr] = attempt{}
			addrs = append(addrs, addr)
			expected++
		}
	}
	for _, c := range t.remembered[:min(len(t.remembered), maxPerSource)] {
		add(c.Addr)
	}
	for _, addr := range t.candidates() {
		if expected < enoughAnswers && len(latest) < 4*maxPerSource {
			add(addr)
		}
	}
	return addrs
}

func (t *catchUpStatus) candidates() (addrs []netip.AddrPort) {
	for _, c := range t.listed {
		addrs = append(addrs, c.Addr)
	}
	for _, a := range t.answers {
		for _, addr := range a.outcome.Members[:min(len(a.outcome.Members), maxListed)] {
			if addr.Addr().IsGlobalUnicast() || addr.Addr().IsLoopback() && a.addr.Addr().IsLoopback() {
				addrs = append(addrs, addr)
			}
		}
	}
	return addrs
}

// needsRetry reports whether an attempt may have failed only because this node had no network yet. Without retries, a
// laptop that resumes would trust whichever node it reached first.
func (t *catchUpStatus) needsRetry(a attempt) bool {
	failed := !a.finished.IsZero()
	switch {
	case a.outcome.peer != nil, a.connected != nil && !failed:
		return false
	case len(t.answers) > 0 && failed:
		return a.started.Before(t.answers[0].started)
	case len(t.answers) > 0:
		return a.started.Before(t.answers[0].started.Add(-t.grace))
	case failed:
		return len(t.listed) > 0 && t.now.Sub(a.started) >= t.grace
	}
	return len(t.listed) > 0 && t.now.Sub(a.started) >= a.handshakeTime(t.timeout)
}

// isEnough reports whether the gate may open. The grace period starts only with the second answer, because the first
// may come from a revoked node.
func (t *catchUpStatus) isEnough() bool {
	switch {
	case len(t.answers) == 0 && len(t.listed) > 0:
		return false
	case len(t.answers) >= 2 && t.now.Sub(t.answers[1].finished) >= t.grace:
		return true
	}
	return !slices.ContainsFunc(t.attempts, t.isAwaited)
}

// isAwaited reports whether an attempt may still produce an answer.
func (t *catchUpStatus) isAwaited(a attempt) bool {
	return a.finished.IsZero() && (t.now.Sub(a.started) < a.handshakeTime(t.timeout) || t.nameOf(a.connected) != "")
}
