package agent

import (
	"sync"
	"time"
)

// After a look there is a pause of lookPauseFactor times its duration, and at least of minLookPause.
// A loop of commands thus loses a twentieth of its time at most, even if a silent node delays each look.
const (
	lookPauseFactor = 20
	minLookPause    = time.Second
)

// hintLimiter rations the looks for receivers that only add a hint to a command that has succeeded. The zero value allows one.
type hintLimiter struct {
	mu      sync.Mutex
	looking bool
	next    time.Time
}

// spend calls look, unless another look is under way or its pause has not ended.
func (b *hintLimiter) spend(look func()) {
	b.mu.Lock()
	begun := time.Now()
	if b.looking || begun.Before(b.next) {
		b.mu.Unlock()
		return
	}
	b.looking = true
	b.mu.Unlock()

	look()

	b.mu.Lock()
	defer b.mu.Unlock()
	b.looking = false
	b.next = time.Now().Add(max(minLookPause, lookPauseFactor*time.Since(begun)))
}
