package agent

import (
	"sync"
	"time"
)

// A search is followed by a pause of searchPauseFactor times its duration, and at least of minSearchPause.
// A loop of commands thus loses a twentieth of its time at most, even if a silent node delays each search.
const (
	searchPauseFactor = 20
	minSearchPause    = time.Second
)

// hintLimiter rate-limits the searches for receivers whose only purpose is to add a hint to a successful command. The
// zero value is ready to use.
type hintLimiter struct {
	mu        sync.Mutex
	searching bool
	next      time.Time
}

// try calls search, unless another search is under way or its pause has not ended.
func (b *hintLimiter) try(search func()) {
	b.mu.Lock()
	begun := time.Now()
	if b.searching || begun.Before(b.next) {
		b.mu.Unlock()
		return
	}
	b.searching = true
	b.mu.Unlock()

	search()

	b.mu.Lock()
	defer b.mu.Unlock()
	b.searching = false
	b.next = time.Now().Add(max(minSearchPause, searchPauseFactor*time.Since(begun)))
}
