package trust

import (
	"context"
	"crypto/x509"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/middlebox"
)

// A node that starts, wakes or was alone may have missed a revocation. Its gate is shut until it has asked its seeds,
// the members that it knows, and some that those name. That is a catch-up; catchup_status.go says when
// one has heard enough.

const (
	// maxPerSource bounds the remembered members that a catch-up asks, and the listed ones.
	maxPerSource = 8

	// maxCatchUp ends the wait of a node that hears members, and gets no answer from them. Without a network the node
	// begins anew, for as long as it lists members as alive.
	maxCatchUp = time.Minute
)

// catchUps runs one catchUp each time the gate closes.
type catchUps struct {
	manager *Manager
	changed await.Notifier

	mu       sync.Mutex // the node may hold its own lock, so it is not called under this one
	current  *catchUp   // nil while the gate is open
	version  int        // counts the changes of current
	answered []netip.AddrPort
	visit    visit // the latest
}

// visit is a greeting by a member that knows of no other revocations than this node. If that member then joins as the
// first peer, the node need not ask back.
type visit struct {
	name string
	at   time.Time // by the wall clock, which goes on in a sleep
}

func (q *catchUps) noteVisit(name string) {
	q.change(func() { q.visit = visit{name, time.Now().Round(0)} })
}

// catchUp asks other members for revocations that this node may have missed. The gate opens when it finishes.
type catchUp struct {
	mark     gate.Mark
	started  time.Time
	offline  time.Time // when the node last seemed to have no network. Only advance uses it
	attempts []*attempt
	visitor  string // see visit; empty after a sleep
}

// attempt is one greeting, or a join whose seeds are still to come. catchUps.mu guards it until done is closed.
type attempt struct {
	addr    netip.AddrPort // zero for a join
	started time.Time
	progress
	finished time.Time
	outcome  outcome
	err      error
	done     chan struct{}
}

// record stores progress. A peer that has been identified stays so while it is dialed again, because the catch-up
// must keep waiting for a member.
func (a *attempt) record(p progress) {
	if a.connected == nil || p.connected != nil {
		a.progress = p
	}
}

// change runs f under the lock, and has the catch-up look again.
func (q *catchUps) change(f func()) {
	q.mu.Lock()
	f()
	q.version++
	q.mu.Unlock()
	q.changed.Notify()
}

// currentLocked returns the catch-up for the latest shutting of the gate, or nil. q.mu is held.
func (q *catchUps) currentLocked() *catchUp {
	gate := q.manager.cfg.Gate
	if gate.IsOpen() {
		q.current = nil
	} else if mark := gate.Mark(); q.current == nil || q.current.mark != mark {
		q.current = &catchUp{mark: mark, started: time.Now()}
	}
	return q.current
}

// startLocked shuts the gate, unless a catch-up is under way. q.mu is held.
func (q *catchUps) startLocked() {
	if q.currentLocked() == nil {
		q.manager.cfg.Gate.Pause()
		if in := q.currentLocked(); in != nil && time.Since(q.visit.at).Abs() < briefGreeting {
			in.visitor = q.visit.name
		}
		q.visit = visit{}
	}
}

// addLocked returns a new attempt, which counts for the catch-up if there is one. q.mu is held.
func (q *catchUps) addLocked(addr netip.AddrPort) *attempt {
	a := &attempt{addr: addr, started: time.Now(), done: make(chan struct{})}
	if in := q.currentLocked(); in != nil {
		in.attempts = append(in.attempts, a)
	}
	return a
}

func (q *catchUps) finish(a *attempt, o outcome, err error) {
	q.change(func() { a.finished, a.outcome, a.err = time.Now(), o, err })
	close(a.done)
}

// ask greets a node on a goroutine of its own, unless the catch-up is doing so just now. The greeting outlasts the
// catch-up, since a late answer is better than none.
func (q *catchUps) ask(addr netip.AddrPort) (a *attempt) {
	k, isNew := q.manager, false
	q.change(func() {
		if in := q.currentLocked(); in != nil {
			for _, known := range in.attempts {
				if known.addr == addr && known.err == nil && time.Since(known.started) < k.cfg.Grace {
					a = known
					return
				}
			}
		}
		a, isNew = q.addLocked(addr), true
	})
	note := func(p progress) { q.change(func() { a.record(p) }) }
	greet := func() {
		o, err := k.catchUpAt(k.ctx, Contact{Addr: addr}, note)
		q.finish(a, o, err)
	}
	if isNew && !k.node.Go(greet) {
		q.finish(a, outcome{}, context.Cause(k.ctx))
	}
	return a
}

// run opens the gate after each catch-up, until the node stops.
func (q *catchUps) run() {
	k := q.manager
	var members memberCache
	for {
		changed := q.changed.Next()
		var again <-chan time.Time
		if q.advance(&members) {
			again = time.After(k.cfg.Grace / 4)
		} else {
			members = memberCache{}
		}
		select {
		case <-k.cfg.Gate.Paused():
		case <-changed:
		case <-again:
		case <-k.ctx.Done():
			return
		}
	}
}

// advance asks whom the catch-up has yet to ask, or ends it. It reports whether there was one.
func (q *catchUps) advance(members *memberCache) bool {
	k := q.manager
	q.mu.Lock()
	in, version := q.currentLocked(), q.version
	if in == nil {
		q.mu.Unlock()
		return false
	}
	t := catchUpStatus{now: time.Now(), timeout: k.cfg.Timeout, grace: k.cfg.Grace}
	for _, a := range in.attempts {
		t.attempts = append(t.attempts, *a)
	}
	q.mu.Unlock()

	t.nameOf = members.of(k)
	t.remembered, t.listed = k.node.Remembered(), k.dialable(maxPerSource)
	t.listed = slices.DeleteFunc(t.listed, func(c Contact) bool { return c.Name == in.visitor })
	t.count()
	if len(t.answers) == 0 && time.Since(k.node.LastHeard()) > 5*k.cfg.Timeout {
		in.offline = t.now
	}
	switch {
	case time.Since(in.started) < maxCatchUp:
		for _, addr := range t.toAsk() {
			q.ask(addr) // a change, so the catch-up goes on
		}
		if !t.isEnough() {
			return true
		}
	case time.Since(in.offline) < maxCatchUp/2:
		k.cfg.Gate.Pause()
		return true
	}
	k.apply()
	k.ring.adoptMajority(t.answers)

	q.mu.Lock()
	defer q.mu.Unlock()
	if version == q.version {
		q.answered = nil
		for _, a := range t.answers {
			q.answered = append(q.answered, a.addr)
		}
		k.cfg.Gate.Open(in.mark)
	}
	return true
}

// memberCache remembers who is a member until the identity changes, since a catch-up asks that many times.
type memberCache struct {
	until <-chan struct{}
	names map[*x509.Certificate]string
}

func (r *memberCache) of(k *Manager) func(*x509.Certificate) string {
	if present := k.id.Changed(); r.until != present {
		*r = memberCache{present, make(map[*x509.Certificate]string)}
	}
	return func(cert *x509.Certificate) string {
		if cert != nil && r.names[cert] == "" {
			r.names[cert], _ = k.member(k.store.State(), cert)
		}
		return r.names[cert]
	}
}

// MarkStale begins a catch-up, or makes the one that is under way look at the member list again. It does not wait, and
// does not call the node.
func (k *Manager) MarkStale() { k.catchUps.change(k.catchUps.startLocked) }

// BeginJoin is Doubt for a node that is about to Greet its seeds. The catch-up waits for end as it does for an answer.
func (k *Manager) BeginJoin() (end func()) {
	q := &k.catchUps
	var a *attempt
	q.change(func() {
		q.startLocked()
		a = q.addLocked(netip.AddrPort{})
	})
	return func() { q.finish(a, outcome{}, nil) }
}

// Greet precedes a join at addr. prolong is called now and then while the node there is answering.
//
// Errors: *DialError, *RenewalError, *Refusal, ErrLegacyPeer, the cause of ctx, and those of TLS.
func (k *Manager) Greet(ctx context.Context, addr netip.AddrPort, extend func()) error {
	q := &k.catchUps
	a := q.ask(addr)
	for {
		select {
		case <-a.done:
			return a.err
		case <-ctx.Done(): // the error depends on the progress
		case <-time.After(k.cfg.Grace / 4):
		}
		q.mu.Lock()
		reached := a.progress
		q.mu.Unlock()
		switch taken := time.Since(a.started); {
		case ctx.Err() != nil && reached.isInHandshake():
			return middlebox.Interrupted(ctx, taken-reached.trip)
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case k.isAnswering(reached, taken):
			extend()
		}
	}
}

// isAnswering reports whether a join still waits for its greeting. Only a known member may take long. The greeting of
// another node goes on, and serves the next attempt.
func (k *Manager) isAnswering(p progress, taken time.Duration) bool {
	switch {
	case p.connected == nil:
		return taken < p.handshakeTime(0)
	case taken < pieceTime:
		return true
	}
	_, err := k.member(k.store.State(), p.connected)
	return err == nil
}

// Consult greets the node at addr, and does not wait.
func (k *Manager) Consult(addr netip.AddrPort) { k.catchUps.ask(addr) }

// Answered returns where members have answered the latest catch-up.
func (k *Manager) Answered() []netip.AddrPort {
	q := &k.catchUps
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.answered)
}
