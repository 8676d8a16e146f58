// Package pace provides rate limiters and jitter for package cluster.
package pace

import (
	"maps"
	"math/rand/v2"
	"sync"
	"time"
)

// Jitter returns d randomly adjusted by up to 25% in either direction.
func Jitter(d time.Duration) time.Duration { return d*3/4 + rand.N(d/2+1) }

// Rate allows a burst of Burst events, and then one event per Every.
type Rate struct {
	Every time.Duration
	Burst int
}

// Bucket rate-limits a single source, like one key of a Limiter. The zero value is ready for use by one goroutine.
type Bucket struct {
	recovered time.Time // when the full burst is available again
}

// Take counts an event, and returns how long the caller must delay it to stay within the rate.
func (b *Bucket) Take(r Rate) time.Duration {
	now := time.Now()
	debt := max(0, b.recovered.Sub(now)) + r.Every
	b.recovered = now.Add(debt)
	return max(0, debt-time.Duration(r.Burst)*r.Every)
}

// TryTake counts an event and returns 0 if it is within the rate. Otherwise, it counts nothing and returns the time
// to wait.
func (b *Bucket) TryTake(r Rate) time.Duration {
	before := *b
	wait := b.Take(r)
	if wait > 0 {
		*b = before
	}
	return wait
}

// maxKeys limits the keys in a Limiter. Beyond it, events for new keys are denied until other keys expire.
const maxKeys = 16384

// Limiter limits events by key, with the generic cell rate algorithm. The zero value is ready for concurrent use.
type Limiter struct {
	mu        sync.Mutex
	recovered map[string]time.Time // when each key's full burst is available again
	swept     time.Time
}

func (l *Limiter) Allow(key string, r Rate) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recovered == nil {
		l.recovered = make(map[string]time.Time)
	}
	now := time.Now()
	if now.Sub(l.swept) > time.Second {
		maps.DeleteFunc(l.recovered, func(_ string, t time.Time) bool { return !t.After(now) })
		l.swept = now
	}
	recovered, known := l.recovered[key]
	debt := max(0, recovered.Sub(now)) + r.Every
	ok := debt <= time.Duration(r.Burst)*r.Every && (known || len(l.recovered) < maxKeys)
	if ok {
		l.recovered[key] = now.Add(debt)
	}
	return ok
}
