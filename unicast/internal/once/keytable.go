package once

import (
	"cmp"
	"crypto/sha256"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	// KeyRetention is the minimum time for which an idempotency key is kept after its call has finished.
	KeyRetention = 10 * time.Minute

	// DefaultMaxKeys allows 500 keyed calls a second.
	DefaultMaxKeys = 500 * int(KeyRetention/time.Second)

	// These constants are divisors of a table's limit.
	lastingShare = 32 // this many of the newest keys never expire, which makes late retries safe at low rates
	reserveShare = 8  // a full table accepts this many more keys from peers that have few
	smallShare   = 64 // the number of keys below which a peer may use that reserve
)

// A digest is half of a SHA-256 hash.
type digest [sha256.Size / 2]byte

func digestOf(b []byte) digest {
	sum := sha256.Sum256(b)
	return digest(sum[:])
}

// keyIDs identifies a key in two forms: as protocol.BindKey rewrites it for a caller that is restricted by scopes, and
// as given. A retry has the other form if its caller's rights have changed. The bound form takes precedence, because a
// message on another topic may use the plain key.
type keyIDs [2]digest

func idsOf(scope string, kind codec.Kind, topic, key string) (ids keyIDs) {
	var memory [256]byte
	prefix := append(append(memory[:0], scope...), 0) // a key contains no NUL
	for i, form := range [...]string{protocol.BindKey(kind.String(), topic, key), key} {
		ids[i] = digestOf(append(prefix, form...))
	}
	return ids
}

// A keyTable holds a value for each idempotency key. At its limit it refuses new keys instead of evicting any. It is not
// safe for concurrent use.
type keyTable[V any] struct {
	// Limit is the maximum number of keys, excluding the reserve. Zero means DefaultMaxKeys.
	Limit int

	byID     map[digest]*keyEntry[V]
	byPeer   map[string]int // number of keys
	count    int
	expiring []expiry[V] // oldest first
}

type keyEntry[V any] struct {
	ids   keyIDs
	peer  string
	value V
}

type expiry[V any] struct {
	entry *keyEntry[V]
	at    time.Time
}

func (t *keyTable[V]) limit() int { return cmp.Or(t.Limit, DefaultMaxKeys) }

func (t *keyTable[V]) find(ids keyIDs) *keyEntry[V] { return cmp.Or(t.byID[ids[0]], t.byID[ids[1]]) }

func (t *keyTable[V]) accepts(peer string) bool {
	limit := t.limit()
	return t.count < limit || t.count < limit+limit/reserveShare && t.byPeer[peer] < limit/smallShare
}

// add records a new key, which does not expire until it is passed to retain.
func (t *keyTable[V]) add(ids keyIDs, peer string) *keyEntry[V] {
	if t.byID == nil {
		t.byID, t.byPeer = make(map[digest]*keyEntry[V]), make(map[string]int)
	}
	e := &keyEntry[V]{ids: ids, peer: peer}
	t.byID[ids[0]], t.byID[ids[1]] = e, e
	t.byPeer[peer]++
	t.count++
	return e
}

// retain keeps e for KeyRetention from now.
func (t *keyTable[V]) retain(e *keyEntry[V]) {
	t.expiring = append(t.expiring, expiry[V]{e, time.Now().Add(KeyRetention)})
}

// expire passes each entry whose retention is over to f, which must remove it or retain it again.
func (t *keyTable[V]) expire(f func(*keyEntry[V])) {
	now := time.Now()
	for len(t.expiring) > t.limit()/lastingShare && !now.Before(t.expiring[0].at) {
		f(popFront(&t.expiring).entry)
	}
}

func (t *keyTable[V]) remove(e *keyEntry[V]) {
	delete(t.byID, e.ids[0])
	delete(t.byID, e.ids[1])
	t.count--
	if t.byPeer[e.peer]--; t.byPeer[e.peer] == 0 {
		delete(t.byPeer, e.peer)
	}
}

func popFront[T any](queue *[]T) T {
	first := (*queue)[0]
	clear((*queue)[:1])
	*queue = (*queue)[1:]
	return first
}
