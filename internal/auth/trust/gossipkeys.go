package trust

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// GossipKey is a gossip encryption key and the time since which the cluster has used it.
type GossipKey struct {
	Secret []byte    `json:"secret"`
	Since  time.Time `json:"since"`
}

// ring keeps the node's gossip keyring in step with the charter. A new key is accepted immediately, but is normally
// used for sending only after settleTime. The previous key then remains accepted for four times as long, which makes
// 6 s and 24 s with the LAN profile. Rotation therefore needs no coordination, and loses no packets if the key reaches
// all nodes in time.
type ring struct {
	manager *Manager

	mu       sync.Mutex
	next     []byte // the charter's key
	useAt    time.Time
	accepted []acceptedKey // oldest first
}

type acceptedKey struct {
	secret []byte
	until  time.Time
}

// maxAccepted leaves two of the keyring's eight slots for the primary key and the next one.
const maxAccepted = 6

func (r *ring) update() {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.manager
	known := k.store.State()
	if !known.Exists() {
		return
	}
	if key := known.GossipKey(); key != nil && !bytes.Equal(key, r.next) {
		r.addLocked(r.next) // other nodes may already be sending with it
		r.next, r.useAt = key, time.Now()
		// A node that is catching up or alone switches immediately, because the others may have switched already.
		if k.cfg.Gate.IsOpen() && !k.node.IsAlone() {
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

func (r *ring) isChanging() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.manager.store.State().Exists() && (!r.useAt.IsZero() || len(r.accepted) > 0)
}

// addLocked temporarily accepts packets that are encrypted with secret. r.mu is held.
func (r *ring) addLocked(secret []byte) {
	if isKey(secret) {
		r.accepted = slices.DeleteFunc(r.accepted, func(a acceptedKey) bool { return bytes.Equal(a.secret, secret) })
		r.accepted = append(r.accepted, acceptedKey{secret, time.Now().Add(4 * r.manager.settleTime())})
		r.accepted = r.accepted[max(0, len(r.accepted)-maxAccepted):]
	}
}

func isKey(secret []byte) bool { return slices.Contains([]int{16, 24, 32}, len(secret)) }

// installLocked passes the keys to the node. r.mu is held.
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

// accept temporarily accepts the key that a member sends with. A node needs this if it joins during a rotation.
func (r *ring) accept(secret []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.manager.store.State().Exists() {
		r.addLocked(secret)
		r.installLocked(r.manager.node.GossipKey())
	}
}

// adoptMajority switches to the gossip key that most answering members use, if that key is newer and the charter cannot
// supply one. This helps a CLI command whose key file missed a rotation, and a node that cannot obtain the charter's
// key.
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

// mostUsed returns the key that most members reported, because a single member may lie. In a tie, it prefers own, and
// then the newest key.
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

// runKeyUpdates never waits for a peer.
func (k *Manager) runKeyUpdates() {
	for {
		changed := k.store.Changed()
		updates := k.node.KeysChanged()
		if copied := k.store.TakeCopied(); !copied.IsZero() {
			k.broadcast(nil, copied)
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

// awaitKeys waits for changed or next, and returns false when the node stops. If next is nil, a signal on updates also
// ends the wait. That signal takes effect after a delay, because any host can trigger it.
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

// runKeyRecovery greets a member while the node lacks the charter's key, or when packets arrive that the node cannot
// decrypt. Every revocation replaces the key, so such packets suggest a missed revocation.
func (k *Manager) runKeyRecovery() {
	fetches := await.Backoff{Min: k.cfg.Grace / 4, Max: 5 * k.cfg.Timeout}
	foreignBackoff := await.Backoff{Min: k.cfg.Timeout, Max: 30 * k.cfg.Timeout} // a revoked node may keep sending indefinitely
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

// greetAnyMember greets a random live member. withLeaves includes leaves, because the CA's file may have been copied to
// a leaf.
func (k *Manager) greetAnyMember(withLeaves bool) {
	ctx, cancel := context.WithTimeout(k.ctx, briefGreeting)
	defer cancel()
	isAlive := func(m Member) bool { return m.Alive }
	members := k.node.Members()
	if withLeaves || !slices.ContainsFunc(members, isAlive) {
		members = k.node.Nodes()
	}
	if i := slices.IndexFunc(members, isAlive); i >= 0 {
		_, _ = k.greetWithTimeout(ctx, members[i].Contact, hello{}, 2*k.cfg.Timeout) // the caller tries another member later
	}
}
