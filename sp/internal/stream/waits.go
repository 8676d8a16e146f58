package stream

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

func (w *Writer) wakeLocked() {
	w.shrinkLocked()
	for len(w.waits) > 0 && (w.waits[0].Value <= w.written || w.err != nil) {
		w.waits.Grant()
	}
	for len(w.claims) > 0 && (w.err != nil || w.fitsLocked(w.claims[0].Value)) {
		w.reserved += w.claims[0].Value
		w.claims.Grant()
	}
	if w.rejectedSize > 0 && w.OnCapacity != nil && w.fitsLocked(w.rejectedSize) {
		w.rejectedSize = 0
		w.OnCapacity()
	}
}

// waitForSpaceLocked waits until size more bytes fit in the queue. The caller holds mu, which is released during the
// wait.
func (w *Writer) waitForSpaceLocked(ctx context.Context, deadline time.Time, size int) error {
	claim := w.claims.Join(0, size)
	w.beginIfIdleLocked(Streaming) // start writing, because the queue may be full of Deferred messages
	w.wakeLocked()
	if !w.claims.Await(claim, &w.mu, deadline, ctx.Done(), nil) {
		w.wakeLocked()
		return await.Cause(ctx)
	}
	w.reserved -= size
	return nil
}

// awaitWrittenLocked waits until the stream is written up to the offset at, or the Writer is closed. The caller holds
// mu.
func (w *Writer) awaitWrittenLocked(at uint64, deadline time.Time, stop <-chan struct{}) {
	if w.written < at && w.err == nil {
		w.waits.Await(w.waits.Join(at, at), &w.mu, deadline, stop, nil)
	}
}

// lendTimeout is how long a sender waits for its buffer to be written before the buffer is copied. While the peer is
// reading, the write finishes much sooner.
const lendTimeout = 5 * time.Millisecond

// Reclaim returns once the Writer no longer references the buffers passed to Lend, up to the given offset. It waits up
// to timeout for them to be written, and otherwise copies them.
func (w *Writer) Reclaim(at uint64, timeout time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.written < at && timeout > 0 {
		w.beginIfIdleLocked(Immediate)
		w.awaitWrittenLocked(at, time.Now().Add(timeout), nil)
	}
	for w.written < at && w.inCall {
		w.returned.Wait()
	}
	if w.written >= at {
		return
	}
	// This also copies other callers' buffers, which is acceptable because this path is rare.
	for i := range w.segments {
		if s := &w.segments[i]; s.lent {
			s.buf, s.lent = slices.Clone(s.buf), false
		}
	}
}

// awaitCallLocked waits until no system call is using the memory of segments. Such calls never block on the socket.
// The caller holds mu.
func (w *Writer) awaitCallLocked() {
	for w.inCall {
		w.returned.Wait()
	}
}

// Drain waits until everything accepted so far is written. It fails with the cause of ctx, or with the error that
// closed the Writer.
func (w *Writer) Drain(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	at := w.accepted
	w.beginIfIdleLocked(Streaming)
	w.awaitWrittenLocked(at, time.Time{}, ctx.Done())
	switch {
	case w.written >= at:
		return nil
	case w.err != nil:
		return w.err
	}
	return await.Cause(ctx)
}

// IsWritten reports whether the stream may be written up to the offset at. The Writer must be closed, and Wait must
// have returned.
func (w *Writer) IsWritten(at uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.awaitCallLocked()
	return max(w.written, w.uncertain) >= at
}

// Suspend makes a new Writer queue messages without writing them, until Resume.
func (w *Writer) Suspend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.busy = true
}

func (w *Writer) Resume() {
	w.mu.Lock()
	w.busy = false
	w.mu.Unlock()
	w.Flush()
}

// SendOverLimit queues a small message even if the queue is full, unless the connection is closing.
func (w *Writer) SendOverLimit(message []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.isShut {
		return
	}
	w.addLocked(wire.LengthSize+len(message), message, nil, true)
	if !w.busy {
		w.beginLocked(Immediate)
	}
}

// OfferSmall is a faster Offer for a Streaming message of up to InPlace bytes. If counted is set, the message is
// included in the totals that Offered returns.
func (w *Writer) OfferSmall(head [2]byte, body []byte, counted bool) bool {
	size := wire.LengthSize + len(head) + len(body)
	if size > InPlace {
		return false
	}
	w.mu.Lock()
	if len(w.claims) > 0 || !w.fitsLocked(size) || w.err != nil || w.isShut {
		w.mu.Unlock()
		return false
	}
	b := binary.BigEndian.AppendUint64(w.spaceLocked(size), uint64(size-wire.LengthSize))
	w.extendLocked(append(append(b, head[0], head[1]), body...), 1)
	w.frames++
	w.accepted += uint64(size)
	if counted {
		w.offered++
		w.offeredBytes += uint64(len(body))
	}
	if !w.busy {
		w.beginLocked(Streaming)
	}
	w.mu.Unlock()
	return true
}

func (w *Writer) Offered() (messages, bytes uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.offered, w.offeredBytes
}
