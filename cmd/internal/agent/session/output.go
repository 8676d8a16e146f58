package session

import (
	"context"
	"errors"
	"sync"
)

// Limits on the bytes that a client has not read. The effective limits are lower while Memory is nearly exhausted.
const (
	messageBacklog = 1 << 20  // above this, messages stay in their listeners' queues, and replies are parked
	readBacklog    = 8 << 20  // above this, the session stops reading the client's frames
	replyBacklog   = 64 << 20 // above this, replies are dropped
)

// keptBuffer is the largest capacity, in bytes, of a buffer that is reused.
const keptBuffer = 2 << 20

var errOutputClosed = errors.New("the connection to the client is closed")

// output buffers the frames for a client. Frames that are queued during one write are sent together in the next.
//
// To queue frames, call lock or one of its variants, append to buf, and call unlock. Then call Flush or flushSoon.
type output struct {
	conn        Conn
	replyBuffer *replyBuffer
	wake        chan struct{} // wakes run; buffered

	mu      sync.Mutex
	drained sync.Cond // uses mu; signalled when unread output shrinks or closed is set
	buf     []byte
	spare   []byte
	taken   []byte // the buffer that is being written
	rest    []byte // the unwritten part of taken
	written uint64 // total bytes written
	writing bool   // a goroutine is responsible for writing buf
	inWrite bool   // that goroutine is inside a write on conn
	closed  bool
	memory  share   // accounts for buf and rest
	kept    trimmer // trims buf and spare

	parked      []parkedReply // oldest first
	parkedBytes int

	large       []*largeFrame // written before buf, oldest first
	largeBytes  int           // size of the bodies in large
	beforeLarge int           // total size of the before fields in large
}

func newOutput(conn Conn, m *Memory) *output {
	o := &output{conn: conn, replyBuffer: &m.replies, memory: newShare(m.frames), wake: make(chan struct{}, 1)}
	o.drained.L = &o.mu
	o.kept = trimmer{mu: &o.mu, trim: o.trimLocked}
	return o
}

func (o *output) bufferedLocked() int { return len(o.buf) + len(o.rest) + o.beforeLarge }

func (o *output) unreadLocked() int { return o.bufferedLocked() + o.parkedBytes + o.largeBytes }

func (o *output) hasSpaceLocked(limit int) bool {
	return o.unreadLocked() < limit && o.memory.allows(o.bufferedLocked()+assuredBytes)
}

func (o *output) writtenBytes() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.written
}

func (o *output) lock() { o.mu.Lock() }

func (o *output) unlock() {
	if o.closed {
		o.buf = o.buf[:0]
	}
	o.chargeLocked()
	o.mu.Unlock()
}

func (o *output) chargeLocked() {
	if !o.closed {
		o.memory.set(o.bufferedLocked())
	}
}

// lockIfSpace locks o if fewer than limit bytes are unread.
func (o *output) lockIfSpace(limit int) bool {
	o.mu.Lock()
	if o.closed || !o.hasSpaceLocked(limit) {
		o.mu.Unlock()
		return false
	}
	return true
}

// lockWhenSpace locks o as soon as fewer than limit bytes are unread. If it returns an error, o is not locked.
func (o *output) lockWhenSpace(ctx context.Context, limit int) error {
	if o.lockIfSpace(limit) {
		return nil
	}
	defer context.AfterFunc(ctx, o.wakeWaiters)()
	o.flushSoon()
	o.mu.Lock()
	for !o.closed && !o.hasSpaceLocked(limit) && ctx.Err() == nil {
		o.drained.Wait()
	}
	err := ctx.Err()
	if o.closed {
		err = errOutputClosed
	}
	if err != nil {
		o.mu.Unlock()
	}
	return err
}

func (o *output) awaitSpace(limit int) error {
	if err := o.lockWhenSpace(context.Background(), limit); err != nil {
		return err
	}
	o.unlock()
	return nil
}

// awaitWritten waits until the frames that are queued now are written or discarded. It returns false if ctx is done
// first.
func (o *output) awaitWritten(ctx context.Context) bool {
	defer context.AfterFunc(ctx, o.wakeWaiters)()
	o.flushSoon()
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.large) > 0 { // wait for large frames separately, because their encoded size is not known in advance
		last := o.large[len(o.large)-1]
		if !o.awaitLocked(ctx, func() bool { return last.isWritten }) {
			return false
		}
	}
	end := o.written + uint64(o.bufferedLocked())
	return o.awaitLocked(ctx, func() bool { return o.written >= end })
}

func (o *output) awaitLocked(ctx context.Context, isDone func() bool) bool {
	for ; !o.closed && !isDone(); o.drained.Wait() {
		if ctx.Err() != nil {
			return false
		}
	}
	return true
}

func (o *output) wakeWaiters() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.drained.Broadcast()
}

// Flush writes as much as possible without blocking, and leaves the rest to the writer goroutine.
func (o *output) Flush() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.writing || o.closed || o.unreadLocked() == 0 {
		return
	}
	o.writing = true
	o.takeLocked()
	o.inWrite = true
	o.mu.Unlock()
	n := o.conn.TryWrite(o.rest)
	o.mu.Lock()
	o.advanceLocked(n)
	if o.unreadLocked() == 0 {
		o.writing = false
		return
	}
	o.wakeWriter()
}

// flushSoon leaves the write to the writer goroutine, so that frames queued soon afterwards share it.
func (o *output) flushSoon() {
	o.mu.Lock()
	o.unlockAndFlushSoon()
}

func (o *output) unlockAndFlushSoon() {
	if !o.writing && o.unreadLocked() > 0 {
		o.writing = true
		o.wakeWriter()
	}
	o.unlock()
}

func (o *output) wakeWriter() { notify(o.wake) }

func (o *output) takeLocked() {
	o.unparkLocked()
	if len(o.large) > 0 {
		o.taken = o.takeLargeLocked()
	} else {
		o.taken, o.buf, o.spare = o.buf, o.spare[:0], nil
	}
	o.rest = o.taken
	o.chargeLocked()
}

func (o *output) advanceLocked(n int) {
	o.inWrite = false
	o.rest = o.rest[n:]
	o.written += uint64(n)
	if len(o.rest) == 0 {
		if cap(o.taken) <= keptBuffer {
			o.spare = o.taken
			o.kept.keep(cap(o.spare))
		}
		o.taken, o.rest = nil, nil
	}
	if len(o.large) > 0 && n > 0 {
		o.advanceLargeLocked()
	}
	o.chargeLocked()
	o.drained.Broadcast()
}

func (o *output) trimLocked() {
	o.spare = nil
	if len(o.buf) <= assuredBytes {
		o.buf = append([]byte(nil), o.buf...)
	}
}

func (o *output) run() {
	for range o.wake {
		if !o.writeAll() {
			o.close()
			return
		}
	}
}

func (o *output) writeAll() (ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.closed && o.unreadLocked() > 0 {
		if len(o.rest) == 0 {
			o.takeLocked()
		}
		o.inWrite = true
		o.mu.Unlock()
		n, err := o.conn.Write(o.rest)
		o.mu.Lock()
		o.advanceLocked(n)
		if err != nil {
			return false
		}
	}
	o.writing = o.closed
	return !o.closed
}

// close discards all queued and future frames, and stops run.
func (o *output) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	o.buf = nil
	o.memory.set(0)
	for len(o.large) > 0 {
		o.popLargeLocked()
	}
	for len(o.parked) > 0 {
		o.popParkedLocked()
	}
	o.drained.Broadcast()
	o.wakeWriter()
}
