package cluster

import (
	"sync"

	"github.com/parley-mesh/parley/internal/await"
)

// keyLocks has a lock for each key. A holder may wait for anything, also in simulated time.
type keyLocks struct {
	mu    sync.Mutex
	locks map[string]*keyLock // only those in use
}

type keyLock struct {
	await.Mutex
	users int // the holder and those that wait; keyLocks.mu guards it
}

func (k *keyLocks) lock(key string) (unlock func()) {
	l := k.use(key, 1)
	l.Lock()
	return func() {
		l.Unlock()
		k.use(key, -1)
	}
}

// use adds to the users of a key's lock, and returns the lock.
func (k *keyLocks) use(key string, users int) *keyLock {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.locks == nil {
		k.locks = make(map[string]*keyLock)
	}
	l := k.locks[key]
	if l == nil {
		l = new(keyLock)
		k.locks[key] = l
	}
	l.users += users
	if l.users == 0 {
		delete(k.locks, key)
	}
	return l
}
