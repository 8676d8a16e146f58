package session

import (
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
)

// work counts a session's running calls, lanes and attachments. The zero value is ready to use.
type work struct {
	mu     sync.Mutex
	count  int
	closed bool
	idle   chan struct{} // made by await, and closed when count falls to 0
}

// begin counts a new piece of work, for which the caller must call done. It fails after close.
func (w *work) begin() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return api.Stopping(api.NotDelivered, nil)
	}
	w.count++
	return nil
}

// extend is like begin, but succeeds even after close. It is for continuing work that was already accepted.
func (w *work) extend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
}

func (w *work) done() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count--
	if w.count == 0 && w.idle != nil {
		close(w.idle)
		w.idle = nil
	}
}

func (w *work) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
}

func (w *work) await() {
	w.mu.Lock()
	if w.count == 0 {
		w.mu.Unlock()
		return
	}
	if w.idle == nil {
		w.idle = make(chan struct{})
	}
	idle := w.idle
	w.mu.Unlock()
	<-idle
}
