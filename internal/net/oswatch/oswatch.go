// Package oswatch reports changes of files and network interfaces, using Linux kernel notifications. On other systems,
// or where a sandbox or a limit prevents that, a Watch is not live and its owner must poll.
package oswatch

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
)

// Watch says that something may have changed, and not what. The zero value is one that is not live.
type Watch struct {
	file    *os.File
	changes chan struct{}
	stop    context.CancelFunc
	live    atomic.Bool
	reading sync.WaitGroup
}

// Changes has one value after any number of changes, and after the Watch has ceased to be live.
func (w *Watch) Changes() <-chan struct{} { return w.changes }

// IsLive reports whether the kernel tells of changes.
func (w *Watch) IsLive() bool { return w.live.Load() }

// Close ends the Watch, and waits for its goroutine.
func (w *Watch) Close() {
	if w.file != nil {
		_ = w.file.Close()
		w.stop()
		w.reading.Wait()
	}
}
