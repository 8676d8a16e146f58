package files

import (
	"cmp"
	"io"
)

const (
	syncEvery   = 4 << 20  // bytes
	maxUnsynced = 64 << 20 // limit on the bytes written during one sync
)

// writeback syncs a file in the background while it is being written. This overlaps disk and network I/O, and
// shortens the final sync, during which the sender sees no progress.
type writeback struct {
	file interface {
		io.Writer
		Sync() error
	}
	unsynced int        // bytes since the last sync began
	running  chan error // receives the result of the running sync; nil if there is none
	err      error      // the first sync error, which the kernel reports only once
}

func (w *writeback) Write(b []byte) (int, error) {
	n, err := w.file.Write(b)
	w.unsynced += n
	if len(w.running) > 0 || w.unsynced >= maxUnsynced {
		_ = w.wait()
	}
	if w.running == nil && w.unsynced >= syncEvery {
		result := make(chan error, 1)
		w.running, w.unsynced = result, 0
		go func() { result <- w.file.Sync() }()
	}
	return n, cmp.Or(err, w.err)
}

func (w *writeback) wait() error {
	if w.running != nil {
		w.err = cmp.Or(w.err, <-w.running)
		w.running = nil
	}
	return w.err
}
