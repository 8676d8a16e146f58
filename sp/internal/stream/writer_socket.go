package stream

import (
	"errors"
	"math"
	"os"
	"runtime"
	"time"

	"github.com/parley-mesh/parley/internal/net/nonblock"
)

func (w *Writer) spawnLocked() {
	w.wg.Add(1)
	go w.goFlush()
}

func (w *Writer) flusher() {
	defer w.wg.Done()
	runtime.Gosched() // lets other goroutines add more messages
	err := w.writeQueue()
	for errors.Is(err, os.ErrDeadlineExceeded) && w.extendIfAcknowledged() {
		err = w.writeQueue()
	}
	w.mu.Lock()
	w.failLocked(err)
	if w.err != nil {
		w.becomeIdleLocked()
	}
	w.mu.Unlock()
}

func (w *Writer) writeQueue() error {
	switch {
	case w.sealer != nil:
		return w.writeSealed(true)
	case w.raw != nil:
		return w.raw.Write(w.drainer)
	}
	return w.writePlain()
}

// writeAll is the RawConn.Write callback that writes the whole queue. It returns false to wait until the socket is
// writable.
func (w *Writer) writeAll(fd uintptr) bool {
	for writes := 1; ; writes++ {
		full := w.write(fd)
		w.mu.Lock()
		switch {
		case w.err != nil || w.callErr != nil:
			w.mu.Unlock()
			return true
		case len(w.segments) == 0:
			w.becomeIdleLocked()
			w.mu.Unlock()
			return true
		case full:
			w.watchStallLocked()
			w.mu.Unlock()
			return false
		}
		little := w.streams && w.queuedLocked() < InPlace
		w.mu.Unlock()
		if little {
			w.gather(writes)
		}
	}
}

// write makes one system call. It reports whether the socket is full.
func (w *Writer) write(fd uintptr) (full bool) {
	w.mu.Lock()
	if w.err != nil || w.callErr != nil || len(w.segments) == 0 {
		w.mu.Unlock()
		return false
	}
	v, total := w.nextLocked(math.MaxInt)
	w.inCall = true
	w.mu.Unlock()
	n, err := nonblock.WriteVector(int(fd), v)
	w.mu.Lock()
	w.inCall = false
	w.returned.Broadcast()
	clear(v)
	full = err == nil && n < total || nonblock.WouldBlock(err)
	if n > 0 {
		w.advanceLocked(n)
	}
	if err != nil && !full {
		w.callErr = os.NewSyscallError("write", err)
	}
	w.mu.Unlock()
	w.OnWritten(n)
	return full
}

// nextLocked returns up to limit of the next unwritten bytes. The caller holds mu.
func (w *Writer) nextLocked(limit int) (v [][]byte, total int) {
	v = w.vector[:0]
	skip := w.partial
	for i := range w.segments {
		if len(v) == nonblock.MaxVector || total == limit {
			break
		}
		b := w.segments[i].buf
		if skip >= len(b) {
			skip -= len(b)
			continue
		}
		b = b[skip:]
		b = b[:min(len(b), limit-total)]
		v = append(v, b)
		total += len(b)
		skip = 0
	}
	return v, total
}

// writeSealed encrypts and writes queued data. If all is false, it writes only what the socket accepts immediately.
func (w *Writer) writeSealed(all bool) error {
	for wait := w.raw == nil; ; wait = w.raw == nil || !w.sealer.isIdle() {
		w.mu.Lock()
		if w.err != nil || !w.hasMoreLocked() {
			if w.err == nil && all {
				w.becomeIdleLocked()
			}
			w.mu.Unlock()
			return nil
		}
		if !w.sealer.conn.permit.IsValid() {
			w.mu.Unlock()
			if !all {
				return nil // a sending caller must not block, so the background goroutine waits for the permit
			}
			if err := w.release(); err != nil {
				return err
			}
			continue
		}
		var err error
		if wait {
			w.watchStallLocked()
		}
		if w.sealer.isIdle() {
			v, _ := w.nextLocked(maxSealed)
			w.inCall = true
			w.mu.Unlock()
			err = w.sealer.seal(v)
			w.mu.Lock()
			w.inCall = false
			w.returned.Broadcast()
			clear(v)
		}
		// Let awaitCallLocked wait for a sender's non-blocking write, because Wait covers only the background
		// goroutine.
		w.inCall = err == nil && !wait
		w.mu.Unlock()
		if err != nil {
			return err
		}
		n, err := w.sealer.flush(wait)
		w.mu.Lock()
		w.inCall = false
		w.returned.Broadcast()
		w.advanceLocked(n)
		if err != nil {
			w.noteFailedWriteLocked(w.sealer.unwritten())
		}
		if wait && err == nil && w.stalling { // clear the deadline, which would otherwise fail a later non-blocking write
			_ = w.conn.SetWriteDeadline(time.Time{})
		}
		w.mu.Unlock()
		w.OnWritten(n)
		if err != nil || !all {
			return err
		}
	}
}

func (w *Writer) writePlain() error {
	for {
		w.mu.Lock()
		if w.err != nil {
			w.mu.Unlock()
			return nil
		}
		if len(w.segments) == 0 {
			w.becomeIdleLocked()
			w.mu.Unlock()
			return nil
		}
		v, _ := w.nextLocked(StallStep)
		b := v[0]
		clear(v)
		w.watchStallLocked()
		w.mu.Unlock()
		n, err := w.conn.Write(b)
		w.mu.Lock()
		w.advanceLocked(n)
		if err != nil {
			w.noteFailedWriteLocked(len(b) - n)
		}
		w.mu.Unlock()
		w.OnWritten(n)
		if err != nil {
			return err
		}
	}
}

// noteFailedWriteLocked records that a failed write has reported size bytes as not written. The caller holds mu.
func (w *Writer) noteFailedWriteLocked(size int) {
	if w.undercounts {
		w.uncertain = w.written + uint64(size)
	}
}
