// Package pace has the rate limiter and the jitter of package cluster.
package pace

import (
	"maps"
	"math/rand/v2"
	"sync"
	"time"
)

// Jitter spreads d by a quarter both ways.
func Jitter(d time.Duration) time.Duration { return d*3/4 + rand.N(d/2+1) }

// Rate allows Burst events at once, then one per Every.
type Rate struct {
	Every time.Duration
	Burst int
}

// Bucket limits the events of one source, like one key of a Limiter. The zero value is ready for use by one goroutine.
type Bucket struct {
	recovered time.Time // when it has its whole burst again
}

// Take counts an event, and returns how long the caller must delay it to stay within the rate.
func (b *Bucket) Take(r Rate) time.Duration {
	now := time.Now()
	debt := max(0, b.recovered.Sub(now)) + r.Every
	b.recovered = now.Add(debt)
	return max(0, debt-time.Duration(r.Burst)*r.Every)
}

// TryTake counts an event and returns 0 if it is within the rate. Otherwise it returns the time until it would be.
func (b *Bucket) TryTake(r Rate) time.Duration {
	before := *b
	wait := b.Take(r)
	if wait > 0 {
		*b = before
	}
	return wait
}

// maxKeys bounds a Limiter. Beyond it, new keys wait until others have recovered.
const maxKeys = 16384

// Limiter limits events by key, with the generic cell rate algorithm. The zero value is ready for concurrent use.
type Limiter struct {
	mu        sync.Mutex
	recovered map[string]time.Time // when the key has its whole burst again
	swept     time.Time
}

// Allow counts an event and reports true, unless the event would exceed the rate.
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
