package files

import (
	"cmp"
	"io"
)

const (
	syncEvery   = 4 << 20  // bytes
	maxUnsynced = 64 << 20 // bytes that are written while one sync runs
)

// writeback syncs a file in the background while it is written. The disk then works while the link does,
// and the last sync, during which the sender sees no progress, is short.
type writeback struct {
	file interface {
		io.Writer
		Sync() error
	}
	unsynced int        // bytes since the last sync began
	running  chan error // gets the result of that sync; nil: none runs
	err      error      // of a sync; the kernel reports it only once
}

func (w *writeback) Write(b []byte) (int, error) {
	n, err := w.file.Write(b)
	w.unsynced += n
	if len(w.running) > 0 || w.unsynced >= maxUnsynced {
		_ = w.wait() // returned below
	}
	if w.running == nil && w.unsynced >= syncEvery {
		result := make(chan error, 1)
		w.running, w.unsynced = result, 0
		go func() { result <- w.file.Sync() }() // wait takes its result
	}
	return n, cmp.Or(err, w.err)
}

// wait returns when no sync runs, with the error of any that has failed.
func (w *writeback) wait() error {
	if w.running != nil {
		w.err = cmp.Or(w.err, <-w.running)
		w.running = nil
	}
	return w.err
}
