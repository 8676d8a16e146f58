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

// A node that starts, resumes or was isolated may have missed a revocation. Its gate stays paused until it has
// greeted its seeds, the members that it knows, and some members that they list. This process is a catch-up.
// catchup_status.go decides when a catch-up has enough answers.

const (
	// maxPerSource limits how many remembered members a catch-up asks, and separately how many listed members.
	maxPerSource = 8

	// maxCatchUp limits how long the gate stays paused if the node receives gossip but no member answers its greetings.
	// If the node has no network, the catch-up restarts instead, as long as any member is listed as alive.
	maxCatchUp = time.Minute
)

type catchUps struct {
	manager *Manager
	changed await.Notifier

	mu       sync.Mutex // never held while calling the node, which may call in with its own lock held
	current  *catchUp   // nil while the gate is open
	version  int        // incremented by every change
	answered []netip.AddrPort
	visit    visit
}

// visit records an incoming greeting from a member that knows the same revocations as this node. If that member then
// joins as the first peer, this node need not greet it in return.
type visit struct {
	name string
	at   time.Time // wall clock time, which keeps advancing during a suspend
}

func (q *catchUps) noteVisit(name string) {
	q.change(func() { q.visit = visit{name, time.Now().Round(0)} })
}

// catchUp asks other members for revocations that this node may have missed. The gate opens when it finishes.
type catchUp struct {
	mark     gate.Mark
	started  time.Time
	offline  time.Time // when the node last seemed to have no network; used only by advance
	attempts []*attempt
	visitor  string // name of a member that need not be greeted (see visit); empty after a suspend
}

// attempt is one greeting, or a placeholder for a join that has not greeted its seeds yet. catchUps.mu guards it
// until done is closed.
type attempt struct {
	addr    netip.AddrPort // zero for a join
	started time.Time
	progress
	finished time.Time
	outcome  outcome
	err      error
	done     chan struct{}
}

// record stores the attempt's progress. If the peer has already presented a certificate, a redial does not erase it,
// because the catch-up must keep waiting for a known member.
func (a *attempt) record(p progress) {
	if a.connected == nil || p.connected != nil {
		a.progress = p
	}
}

func (q *catchUps) change(f func()) {
	q.mu.Lock()
	f()
	q.version++
	q.mu.Unlock()
	q.changed.Notify()
}

// currentLocked returns the catch-up for the latest pause of the gate, or nil if the gate is open. q.mu is held.
func (q *catchUps) currentLocked() *catchUp {
	gate := q.manager.cfg.Gate
	if gate.IsOpen() {
		q.current = nil
	} else if mark := gate.Mark(); q.current == nil || q.current.mark != mark {
		q.current = &catchUp{mark: mark, started: time.Now()}
	}
	return q.current
}

// startLocked pauses the gate, unless a catch-up is in progress. q.mu is held.
func (q *catchUps) startLocked() {
	if q.currentLocked() == nil {
		q.manager.cfg.Gate.Pause()
		if in := q.currentLocked(); in != nil && time.Since(q.visit.at).Abs() < briefGreeting {
			in.visitor = q.visit.name
		}
		q.visit = visit{}
	}
}

// addLocked returns a new attempt, and adds it to the current catch-up if there is one. q.mu is held.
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

// ask greets the node at addr in a new goroutine, or returns the catch-up's recent attempt for addr. The greeting may
// outlive the catch-up, because a late answer is still useful.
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

// advance reports whether a catch-up was in progress.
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
			q.ask(addr) // increments version, so the gate stays paused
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

// memberCache caches which certificates belong to members until the identity changes, because a catch-up checks each
// certificate many times.
type memberCache struct {
	until <-chan struct{}
	names map[*x509.Certificate]string
}

func (r *memberCache) of(k *Manager) func(*x509.Certificate) string {
	if current := k.id.Changed(); r.until != current {
		*r = memberCache{current, make(map[*x509.Certificate]string)}
	}
	return func(cert *x509.Certificate) string {
		if cert != nil && r.names[cert] == "" {
			r.names[cert], _ = k.member(k.store.State(), cert)
		}
		return r.names[cert]
	}
}

// MarkStale starts a catch-up, or makes the current one read the member list again. It neither blocks nor calls the
// node.
func (k *Manager) MarkStale() { k.catchUps.change(k.catchUps.startLocked) }

// BeginJoin is like MarkStale, for a node that is about to Greet its seeds. The catch-up treats the join as a pending
// answer until end is called.
func (k *Manager) BeginJoin() (end func()) {
	q := &k.catchUps
	var a *attempt
	q.change(func() {
		q.startLocked()
		a = q.addLocked(netip.AddrPort{})
	})
	return func() { q.finish(a, outcome{}, nil) }
}

// Greet exchanges charters with the node at addr before a join. It calls extend periodically while that node is still
// responding.
//
// It returns a *DialError, *RenewalError, *Refusal or *identity.PeerError, the cause of ctx, or an error from the
// handshake or the exchange.
func (k *Manager) Greet(ctx context.Context, addr netip.AddrPort, extend func()) error {
	q := &k.catchUps
	a := q.ask(addr)
	for {
		select {
		case <-a.done:
			return a.err
		case <-ctx.Done(): // handled below, where the progress is known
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

// isAnswering reports whether a join should keep waiting for its greeting. Only a known member may take longer than
// chunkTimeout. If the join gives up, the greeting continues in the background and benefits the next attempt.
func (k *Manager) isAnswering(p progress, taken time.Duration) bool {
	switch {
	case p.connected == nil:
		return taken < p.handshakeTime(0)
	case taken < chunkTimeout:
		return true
	}
	_, err := k.member(k.store.State(), p.connected)
	return err == nil
}

// Consult greets the node at addr in the background.
func (k *Manager) Consult(addr netip.AddrPort) { k.catchUps.ask(addr) }

// Answered returns the addresses of the members that answered the latest completed catch-up.
func (k *Manager) Answered() []netip.AddrPort {
	q := &k.catchUps
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.answered)
}
