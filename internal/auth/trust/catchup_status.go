package trust

import (
	"crypto/x509"
	"net/netip"
	"slices"
	"time"
)

// catchUpStatus is a snapshot of the members' answers during a catchUp. It decides whether the node may stop waiting.
type catchUpStatus struct {
	now             time.Time
	patience, grace time.Duration
	attempts        []attempt // in the order in which they began
	remembered      []Contact
	listed          []Contact                      // as alive
	nameOf          func(*x509.Certificate) string // empty unless it is a member, by all that is known by now

	answers []attempt // the first of each member, in the order in which they ended
}

func (t *catchUpStatus) count() {
	byEnd := slices.SortedFunc(slices.Values(t.attempts), func(a, b attempt) int { return a.ended.Compare(b.ended) })
	counted := map[string]bool{"": true}
	for _, a := range byEnd {
		if name := t.nameOf(a.outcome.peer); !counted[name] {
			counted[name] = true
			t.answers = append(t.answers, a)
		}
	}
}

// enoughAnswers is the number of members, beyond seeds and remembered ones, after which no further one is asked.
const enoughAnswers = 3

// toAsk returns the nodes to greet now.
func (t *catchUpStatus) toAsk() (addrs []netip.AddrPort) {
	latest := make(map[netip.AddrPort]attempt)
	for _, a := range t.attempts {
		if a.addr.IsValid() {
			latest[a.addr] = a
		}
	}
	hopeful := len(t.answers)
	for addr, a := range latest {
		if t.needsRepeating(a) {
			addrs = append(addrs, addr)
		}
		if a.ended.IsZero() && t.now.Sub(a.began) < t.grace {
			hopeful++
		}
	}
	add := func(addr netip.AddrPort) {
		if _, asked := latest[addr]; !asked {
			latest[addr] = attempt{}
			addrs = append(addrs, addr)
			hopeful++
		}
	}
	for _, c := range t.remembered[:min(len(t.remembered), askedOfEach)] {
		add(c.Addr)
	}
	for _, addr := range t.further() {
		if hopeful < enoughAnswers && len(latest) < 4*askedOfEach {
			add(addr)
		}
	}
	return addrs
}

// further returns the listed members, and then those that members have named.
func (t *catchUpStatus) further() (addrs []netip.AddrPort) {
	for _, c := range t.listed {
		addrs = append(addrs, c.Addr)
	}
	for _, a := range t.answers {
		for _, addr := range a.outcome.Members[:min(len(a.outcome.Members), named)] {
			if addr.Addr().IsGlobalUnicast() || addr.Addr().IsLoopback() && a.addr.Addr().IsLoopback() {
				addrs = append(addrs, addr)
			}
		}
	}
	return addrs
}

// needsRepeating reports whether an attempt may have failed only because this node had no network yet. Otherwise a
// laptop would believe whichever node it reaches first.
func (t *catchUpStatus) needsRepeating(a attempt) bool {
	failed := !a.ended.IsZero()
	switch {
	case a.outcome.peer != nil, a.connected != nil && !failed:
		return false
	case len(t.answers) > 0 && failed:
		return a.began.Before(t.answers[0].began)
	case len(t.answers) > 0:
		return a.began.Before(t.answers[0].began.Add(-t.grace))
	case failed:
		return len(t.listed) > 0 && t.now.Sub(a.began) >= t.grace
	}
	return len(t.listed) > 0 && t.now.Sub(a.began) >= a.handshakeTime(t.patience)
}

// isEnough reports whether the gate may open. The first answer starts no clock, since it may be the thief's.
func (t *catchUpStatus) isEnough() bool {
	switch {
	case len(t.answers) == 0 && len(t.listed) > 0:
		return false
	case len(t.answers) >= 2 && t.now.Sub(t.answers[1].ended) >= t.grace:
		return true
	}
	return !slices.ContainsFunc(t.attempts, t.isAwaited)
}

// isAwaited reports whether an attempt may still bring news. A member that is answering gets its time.
func (t *catchUpStatus) isAwaited(a attempt) bool {
	return a.ended.IsZero() && (t.now.Sub(a.began) < a.handshakeTime(t.patience) || t.nameOf(a.connected) != "")
}
