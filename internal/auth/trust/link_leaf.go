package trust

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

// HomeLink is the leaf's side of a link to one home.
type HomeLink struct {
	manager *Manager
	home    Contact
	send    func([]byte)

	// homeLinks.mu guards the remaining fields.
	theirs    *position // the home's position; nil before its first message
	announced position

	asked     [2]position // this node's and the home's positions at the latest request
	askedAt   time.Time
	isAwaited bool   // the latest request has no response yet
	update    []byte // the response, until runHomeLinks merges it

	greetAt    time.Time // when to start a greeting; zero while the positions agree
	greetings  await.Backoff
	isGreeting bool
}

type homeLinks struct {
	changed await.Notifier

	mu    sync.Mutex // never held while calling the node, which may call in with its own lock held
	links []*HomeLink
}

func (all *homeLinks) change(f func()) {
	all.mu.Lock()
	f()
	all.mu.Unlock()
	all.changed.Notify()
}

func (all *homeLinks) isEmpty() bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return len(all.links) == 0
}

// AddHome returns the link for a control connection that this leaf or observer has dialed. The caller must Close the
// link. send must queue a message or close the connection, without blocking. Neither AddHome nor Close calls the
// node.
func (k *Manager) AddHome(home Contact, send func([]byte)) *HomeLink {
	// Wait at least settleTime before greeting a home merely because its position differs. A home that is only late
	// catches up in that time, which saves it a greeting from each of its leaves.
	l := &HomeLink{manager: k, home: home, send: send, greetings: await.Backoff{Min: k.settleTime(), Max: 50 * k.settleTime()}}
	k.homes.change(func() { k.homes.links = append(k.homes.links, l) })
	return l
}

func (l *HomeLink) Close() {
	all := &l.manager.homes
	all.change(func() { all.links = slices.DeleteFunc(all.links, func(other *HomeLink) bool { return other == l }) })
}

// Receive handles a message from the home, and does not block. After an error, the caller must close the connection.
func (l *HomeLink) Receive(message []byte) error {
	kind, theirs, err := parseLinkMessage(message)
	if err != nil {
		return err
	}
	k := l.manager
	k.homes.change(func() {
		switch {
		case kind == msgPosition:
			l.theirs = &theirs
		case kind != msgUpdate || !l.isAwaited:
		case len(message) == 1:
			l.isAwaited = false
			l.greetSoonLocked()
		default:
			l.isAwaited, l.update = false, message[1:]
		}
	})
	return nil
}

// greetSoonLocked schedules a greeting for a difference that the link cannot resolve. It does nothing during a
// backoff, so that a home cannot cause a flood of greetings. homeLinks.mu is held.
func (l *HomeLink) greetSoonLocked() {
	if l.greetings.Delay() == l.greetings.Min {
		l.greetAt = time.Now().Add(rand.N(l.manager.cfg.Grace + 1))
	}
}

// greetHomesSoon schedules a greeting to each home, to pass on a change that only this node has.
func (k *Manager) greetHomesSoon() {
	k.homes.change(func() {
		for _, l := range k.homes.links {
			l.greetSoonLocked()
		}
	})
}

func (k *Manager) runHomeLinks() {
	for {
		stateChanged, linksChanged := k.store.Changed(), k.homes.changed.Next()
		var next <-chan time.Time
		if !k.homes.isEmpty() {
			k.mergeUpdates()
			own := positionOf(k.store.State())
			k.apply() // apply before announcing, because the position confirms that the charter is in effect
			if due := k.advanceLinks(own); !due.IsZero() {
				next = time.After(time.Until(due))
			}
		}
		select {
		case <-stateChanged:
		case <-linksChanged:
		case <-next:
		case <-k.ctx.Done():
			return
		}
	}
}

func (k *Manager) mergeUpdates() {
	updates := make(map[*HomeLink][]byte)
	k.homes.mu.Lock()
	for _, l := range k.homes.links {
		if l.update != nil {
			updates[l] = l.update
		}
	}
	k.homes.mu.Unlock()
	for l, update := range updates {
		b, err := charter.ParseBundle(update)
		if err == nil {
			_, err = k.store.Merge(b)
		}
		k.homes.mu.Lock()
		l.update = nil
		if err != nil {
			l.greetSoonLocked()
		}
		k.homes.mu.Unlock()
	}
}

// maxQueueTime limits the extra time that a leaf waits for a home that is answering thousands of leaves at once. The
// limit lets the leaf still learn of a revocation from its other home within 30 s.
const maxQueueTime = 10 * time.Second

func (k *Manager) queueTime() time.Duration { return min(k.node.RedialWindow(), maxQueueTime) }

// advanceLinks returns the time at which it must be called again, or the zero time.
func (k *Manager) advanceLinks(own position) (due time.Time) {
	var toGreet []*HomeLink
	queueTime := k.queueTime()
	k.homes.mu.Lock()
	due = k.requestLocked(own, k.cfg.Timeout+queueTime)
	for _, l := range k.homes.links {
		if l.announced != own {
			l.announced = own
			l.send(own.message(msgPosition))
		}
		switch {
		case l.theirs == nil || l.isGreeting:
			continue
		case *l.theirs == own:
			l.greetAt = time.Time{}
			l.greetings.Reset()
			continue
		case l.greetAt.IsZero():
			delay := l.greetings.Delay() + queueTime
			l.greetAt = time.Now().Add(delay + rand.N(delay+1))
		case !time.Now().Before(l.greetAt):
			l.greetings.Next()
			l.greetAt, l.isGreeting = time.Time{}, true
			toGreet = append(toGreet, l)
			continue
		}
		if due.IsZero() || l.greetAt.Before(due) {
			due = l.greetAt
		}
	}
	k.homes.mu.Unlock()
	for _, l := range toGreet {
		k.node.Go(l.greet)
	}
	return due
}

// requestLocked requests missing updates from one home at a time, so that they arrive only once. After timeout it asks
// another home, so that a home cannot hide its own revocation by not responding. The result is the deadline of the
// pending request, or zero if there is none. homeLinks.mu is held.
func (k *Manager) requestLocked(own position, timeout time.Duration) (due time.Time) {
	var chosen *HomeLink
	for _, l := range k.homes.links {
		end := l.askedAt.Add(timeout)
		switch {
		case l.isAwaited && time.Now().Before(end):
			return end
		case l.theirs == nil || l.isAwaited || l.update != nil || !l.theirs.mayAddTo(own) || l.asked == [2]position{own, *l.theirs}:
		case chosen == nil || l.askedAt.Before(chosen.askedAt):
			chosen = l
		}
	}
	if chosen == nil {
		return due
	}
	chosen.asked, chosen.askedAt, chosen.isAwaited = [2]position{own, *chosen.theirs}, time.Now(), true
	chosen.send(own.message(msgRequest))
	return chosen.askedAt.Add(timeout)
}

func (l *HomeLink) greet() {
	k := l.manager
	_, _ = k.greetWithTimeout(k.ctx, l.home, hello{offersRegister: true}, 2*k.cfg.Timeout) // retried while the positions differ
	k.homes.change(func() { l.isGreeting = false })
}

// awaitHomes gives the homes time to deliver a change that they have announced, and reports whether the state has
// changed. Without this wait, every leaf that is late in receiving a gossip key would add a greeting to its homes'
// load.
func (k *Manager) awaitHomes(changed <-chan struct{}) bool {
	own := positionOf(k.store.State())
	k.homes.mu.Lock()
	isExpected := slices.ContainsFunc(k.homes.links, func(l *HomeLink) bool {
		return l.theirs != nil && (l.theirs.mayAddTo(own) || own.lacksKey)
	})
	k.homes.mu.Unlock()
	if !isExpected {
		return false
	}
	select {
	case <-changed:
		return true
	case <-time.After(k.queueTime() + k.settleTime() + rand.N(k.settleTime()+1)):
	case <-k.ctx.Done():
	}
	return false
}
