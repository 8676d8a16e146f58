package trust

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// GossipKey is a key, and since when the cluster uses it.
type GossipKey struct {
	Secret []byte    `json:"secret"`
	Since  time.Time `json:"since"`
}

// ring makes the node's gossip keys follow the charter. A new key is accepted at once, and sent with once all nodes
// can have it. The former one is accepted for a while longer. So no packet is lost, and no node must be asked.
type ring struct {
	manager *Manager

	mu       sync.Mutex
	next     []byte // the charter's key
	useAt    time.Time
	accepted []acceptedKey // the latest last
}

type acceptedKey struct {
	secret []byte
	until  time.Time
}

// maxAccepted leaves room for the primary key and the next one in a ring of eight.
const maxAccepted = 6

// update takes the step that is due.
func (r *ring) update() {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.manager
	known := k.store.State()
	if !known.Exists() {
		return
	}
	if key := known.GossipKey(); key != nil && !bytes.Equal(key, r.next) {
		r.addLocked(r.next) // others may have begun to use it
		r.next, r.useAt = key, time.Now()
		if k.cfg.Gate.IsOpen() && !k.node.IsAlone() { // otherwise it is this node that is late
			r.useAt = r.useAt.Add(k.settleTime())
		}
	}
	primary := k.node.GossipKey()
	if !r.useAt.IsZero() && !time.Now().Before(r.useAt) {
		r.addLocked(primary.Secret)
		r.useAt = time.Time{}
		primary = GossipKey{r.next, known.Charter().GossipKey.Stamp.Time()}
	}
	r.installLocked(primary)
}

// isChanging reports whether a later step will be due.
func (r *ring) isChanging() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.manager.store.State().Exists() && (!r.useAt.IsZero() || len(r.accepted) > 0)
}

// addLocked accepts a key for a while. r.mu is held.
func (r *ring) addLocked(secret []byte) {
	if isKey(secret) {
		r.accepted = slices.DeleteFunc(r.accepted, func(a acceptedKey) bool { return bytes.Equal(a.secret, secret) })
		r.accepted = append(r.accepted, acceptedKey{secret, time.Now().Add(4 * r.manager.settleTime())})
		r.accepted = r.accepted[max(0, len(r.accepted)-maxAccepted):]
	}
}

func isKey(secret []byte) bool { return slices.Contains([]int{16, 24, 32}, len(secret)) }

// installLocked hands the keys to the node. r.mu is held.
func (r *ring) installLocked(primary GossipKey) {
	r.accepted = slices.DeleteFunc(r.accepted, func(a acceptedKey) bool { return time.Now().After(a.until) })
	var others [][]byte
	for _, a := range r.accepted {
		if !bytes.Equal(a.secret, r.next) {
			others = append(others, a.secret)
		}
	}
	others = slices.DeleteFunc(append(others, r.next), func(secret []byte) bool { return secret == nil || bytes.Equal(secret, primary.Secret) })
	r.manager.node.SetGossipKeys(primary, others)
}

// accept takes the key that a member sends with, for a node that joins in the middle of a change.
func (r *ring) accept(secret []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.manager.store.State().Exists() {
		r.addLocked(secret)
		r.installLocked(r.manager.node.GossipKey())
	}
}

// adoptMajority makes the key of the members that have answered this node's own, if it has no better source: in a
// command whose file has missed a rotation, and while no member has the charter's key.
func (r *ring) adoptMajority(answers []attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.manager
	known := k.store.State()
	if isCommand := k.cfg.Observer && !known.Exists(); !isCommand && !known.LacksGossipKey() {
		return
	}
	own := k.node.GossipKey()
	if theirs := mostUsed(own, answers); theirs.Since.After(own.Since) {
		r.addLocked(own.Secret)
		r.installLocked(theirs)
	}
}

// mostUsed returns the key that most members have answered with, since one of them may lie. In a tie it returns own if
// that is among them, and otherwise the latest.
func mostUsed(own GossipKey, answers []attempt) GossipKey {
	users := make(map[string]int)
	var keys []GossipKey
	for _, a := range answers {
		if key := a.outcome.Gossip; isKey(key.Secret) {
			users[string(key.Secret)]++
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, func(a, b GossipKey) int { return b.Since.Compare(a.Since) })
	best := own
	for _, key := range keys {
		if users[string(key.Secret)] > users[string(best.Secret)] {
			best = key
		}
	}
	return best
}

// runKeyUpdates follows the charter and its key until the node stops. It waits for no peer.
func (k *Manager) runKeyUpdates() {
	for {
		changed := k.store.Changed()
		updates := k.node.KeysChanged()
		if copied := k.store.TakeCopied(); !copied.IsZero() {
			k.spread(nil, copied)
			k.greetHomesSoon()
		}
		k.ring.update()
		var next <-chan time.Time
		if k.ring.isChanging() {
			next = time.After(k.cfg.Timeout)
		}
		if !k.awaitKeys(changed, updates, next) {
			return
		}
	}
}

// awaitKeys waits for changed or next, and returns false when the node stops. Without next, news ends the wait after a
// pause, since any host can cause it.
func (k *Manager) awaitKeys(changed, updates <-chan struct{}, next <-chan time.Time) bool {
	for {
		if next != nil {
			updates = nil
		}
		select {
		case <-updates:
			next = time.After(k.cfg.Timeout / 2)
		case <-changed:
			return true
		case <-next:
			return true
		case <-k.ctx.Done():
			return false
		}
	}
}

// runKeyRecovery greets a member while the node lacks the charter's key, and when packets come that it cannot read: each
// revocation replaces the key, so the node may have missed one.
func (k *Manager) runKeyRecovery() {
	fetches := await.Backoff{Min: k.cfg.Grace / 4, Max: 5 * k.cfg.Timeout}
	foreignBackoff := await.Backoff{Min: k.cfg.Timeout, Max: 30 * k.cfg.Timeout} // a revoked node may send for ever
	var foreign uint64
	var notBefore time.Time
	withLeaves := true
	greet := func(changed <-chan struct{}) {
		if !k.awaitHomes(changed) {
			withLeaves = !withLeaves
			k.greetAnyMember(withLeaves)
		}
	}
	for {
		changed := k.store.Changed()
		updates := k.node.KeysChanged()
		next := time.After(k.cfg.Timeout)
		switch known := k.store.State(); {
		case !known.Exists():
			next = nil
		case known.LacksGossipKey():
			next = time.After(fetches.Next())
			greet(changed)
			changed = nil
		case time.Now().Before(notBefore):
			fetches.Reset()
		case k.node.ForeignPackets() != foreign:
			foreign, notBefore = k.node.ForeignPackets(), time.Now().Add(foreignBackoff.Next())
			greet(changed)
		default:
			fetches.Reset()
			foreignBackoff.Reset()
			next = nil
		}
		if !k.awaitKeys(changed, updates, next) {
			return
		}
	}
}

// greetAnyMember chooses a live member at random. Every other call includes the leaves, since the authority's file may
// have been carried to one.
func (k *Manager) greetAnyMember(withLeaves bool) {
	ctx, cancel := context.WithTimeout(k.ctx, briefGreeting)
	defer cancel()
	isAlive := func(m Member) bool { return m.Alive }
	members := k.node.Members()
	if withLeaves || !slices.ContainsFunc(members, isAlive) {
		members = k.node.Nodes()
	}
	if i := slices.IndexFunc(members, isAlive); i >= 0 {
		_, _ = k.greetBriefly(ctx, members[i].Contact, hello{}, 2*k.cfg.Timeout) // the caller tries another one later
	}
}
