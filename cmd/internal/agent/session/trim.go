package session

import (
	"sync"
	"time"
)

// trimDelay is how long a session keeps large buffers for reuse. Memory counts only the contents of buffers, so
// without trimming each idle session would retain the megabytes of its largest burst.
const trimDelay = time.Second

// trimmer frees the large buffers of its owner, whose lock guards it.
type trimmer struct {
	mu    *sync.Mutex
	trim  func() // runs with mu held
	isDue bool
}

func (t *trimmer) keep(capacity int) {
	if capacity <= assuredBytes || t.isDue {
		return
	}
	t.isDue = true
	time.AfterFunc(trimDelay, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.isDue = false
		t.trim()
	})
}
