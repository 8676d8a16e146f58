// Package oswatch reports changes to files and network interfaces, using Linux kernel notifications. On other
// systems, or where a sandbox or a limit prevents that, a Watch is not live and its owner must poll.
package oswatch

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
)

// A Watch signals that something may have changed, without identifying what. The zero value is not live.
type Watch struct {
	file    *os.File
	changes chan struct{}
	stop    context.CancelFunc
	live    atomic.Bool
	reading sync.WaitGroup
}

// Changes returns a channel that is signaled after a change, and when the Watch stops being live. Signals are
// coalesced.
func (w *Watch) Changes() <-chan struct{} { return w.changes }

func (w *Watch) IsLive() bool { return w.live.Load() }

func (w *Watch) Close() {
	if w.file != nil {
		_ = w.file.Close()
		w.stop()
		w.reading.Wait()
	}
}
