package agent

import (
	"sync"
	"time"
)

// The pause between hint searches is searchPauseFactor times the duration of the last search, and at least
// minSearchPause. A script that runs commands in a loop therefore loses at most 5% of its time, even if an unresponsive
// node delays each search.
const (
	searchPauseFactor = 20
	minSearchPause    = time.Second
)

// hintLimiter rate-limits receiver searches that serve only to add a hint to a successful command. The zero value is
// ready to use.
type hintLimiter struct {
	mu        sync.Mutex
	searching bool
	next      time.Time
}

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
