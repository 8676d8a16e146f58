package peer

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// A home or a relay holds megabytes of a spliced connection in its kernel, and may stop before a slow receiver has read
// them. So such a link keeps a copy of each push until the receiver confirms it, and the next link repeats the others.
//
// The sender asks for confirmations over the link for calls. On the connection of the pushes they could arrive after
// the sender has closed it, and its kernel would then drop the unsent bytes.

const (
	minResendBytes = 4 << 20 // for a smaller Config.QueueBytes: the copies are also the window of the link
	copyOverhead   = 32      // bytes for each copy
	copyBlock      = 16 << 10

	confirmAfter = time.Second // or when a quarter of the memory is used
)

// resendBuffer holds copies of the pushes that a link has accepted, and its peer has not confirmed.
type resendBuffer struct {
	out *sp.PushConn

	mu               sync.Mutex
	off              bool     // the peer confirms nothing, so nothing is kept
	first            uint64   // the number of frames[0]
	frames           [][]byte // in the order of the wire
	block            []byte   // has the latest small frames
	memory           budget.Account
	confirmThreshold int            // bytes that are worth a question at once
	sending          bool           // a push waits for room, and all others wait behind it
	starved          bool           // that push waits for a confirmation
	changed          await.Notifier // sending has ended, or there is more room
	due              chan struct{}
}

// startResendBuffer makes l keep its pushes, if a third node splices it. No push has been queued yet.
func (l *Link) startResendBuffer() {
	p, level := l.pool, l.KnownProtocol()
	// A peer whose protocol is not known yet may confirm, so its pushes are copied until it has answered.
	if !l.Progress().Spliced || level != protocol.LevelUnknown && level < protocol.LevelPushSeries {
		return
	}
	limit := max(p.SP.QueueBytes, minResendBytes)
	l.resend = &resendBuffer{
		out: l.out, first: l.numbering.next, memory: p.Overlay.Budget.Account(limit), confirmThreshold: limit / 4,
		due: make(chan struct{}, 1),
	}
	id := l.numbering.id
	p.tasks.Start(func() { l.collectConfirmations(id) })
}

// offer is sp.PushConn.Offer, and keeps a copy.
func (b *resendBuffer) offer(head [2]byte, body []byte) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sending || !b.memory.Fits(len(head)+len(body)+copyOverhead) || !b.out.Offer(head, body) {
		return false
	}
	b.addLocked(head[:], body)
	return true
}

// send is sp.PushConn.Send, and keeps a copy. It also waits for room among the copies.
func (b *resendBuffer) send(ctx context.Context, head, body []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.changed.Await(&b.mu, ctx.Done(), b.out.Done(), func() bool { return !b.sending }) {
		return notQueued(ctx)
	}
	b.sending = true
	defer func() {
		b.sending, b.starved = false, false
		b.changed.Notify()
	}()
	fits := func() bool { return b.memory.Fits(len(head) + len(body) + copyOverhead) }
	if !fits() {
		// Only a confirmation makes room, so the peer is asked at once.
		b.starved = true
		b.wake()
	}
	if !b.changed.Await(&b.mu, ctx.Done(), b.out.Done(), fits) {
		return notQueued(ctx)
	}

	b.mu.Unlock()
	err := b.out.Send(ctx, head, body)
	b.mu.Lock()
	if err == nil {
		b.addLocked(head, body)
	}
	return err
}

// notQueued is the error of a push whose time or connection has ended during its wait.
func notQueued(ctx context.Context) error {
	if ctx.Err() != nil {
		return wiring.Interrupted(sp.ErrNotSent, await.Cause(ctx))
	}
	return fmt.Errorf("%w: %w", sp.ErrNotSent, sp.ErrConnectionLost)
}

func (b *resendBuffer) addLocked(head, body []byte) {
	if b.off {
		return
	}
	size := len(head) + len(body)
	var frame []byte
	if size > copyBlock/8 {
		frame = make([]byte, 0, size)
	} else {
		if len(b.block) < size {
			b.block = make([]byte, copyBlock)
		}
		frame, b.block = b.block[:0:size], b.block[size:]
	}
	b.frames = append(b.frames, append(append(frame, head...), body...))

	before := b.memory.Held()
	b.memory.Force(size + copyOverhead)
	if before == 0 || before < b.confirmThreshold && b.memory.Held() >= b.confirmThreshold {
		// The first copy starts the timer for a question, and many copies make it due.
		b.wake()
	}
}

// awaitConfirmed waits until b, which may be nil, has no copies. It returns false if ctx or the connection ends first.
func (b *resendBuffer) awaitConfirmed(ctx context.Context) bool {
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.confirmThreshold = 1 // no further push follows, so any copy is worth a question
	b.wake()
	return b.changed.Await(&b.mu, ctx.Done(), b.out.Done(), func() bool { return len(b.frames) == 0 })
}

// wake has collectConfirmations look at b again.
func (b *resendBuffer) wake() {
	select {
	case b.due <- struct{}{}:
	default:
	}
}

// confirm drops the copies below a number, and reports whether there were any.
func (b *resendBuffer) confirm(number uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.confirmLocked(number)
}

func (b *resendBuffer) confirmLocked(number uint64) bool {
	count := min(max(number, b.first)-b.first, uint64(len(b.frames)))
	for _, frame := range b.frames[:count] {
		b.memory.Release(len(frame) + copyOverhead)
	}
	clear(b.frames[:count])
	b.frames = b.frames[count:]
	b.first += count
	if len(b.frames) == 0 {
		b.frames, b.block = nil, nil
	}
	b.changed.Notify()
	return count > 0
}

// stop drops all copies, and makes no further ones.
func (b *resendBuffer) stop() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.off = true
	b.confirmLocked(math.MaxUint64)
}

// take returns the copies of a connection that has ended, and the number of the first. ok is false after stop.
func (b *resendBuffer) take() (frames [][]byte, first uint64, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.changed.Await(&b.mu, nil, nil, func() bool { return !b.sending }) // the end of the connection has woken that push
	frames, b.frames = b.frames, nil
	b.memory.Release(b.memory.Held())
	return frames, b.first, !b.off
}

// state reports whether b, which may be nil, has copies, and whether they are many.
func (b *resendBuffer) state() (some, urgent bool) {
	if b == nil {
		return false, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.frames) > 0, b.starved || b.memory.Held() >= b.confirmThreshold
}

// awaitDue waits until it is time to ask the peer. It returns false when ctx ends.
func (b *resendBuffer) awaitDue(ctx context.Context) bool {
	var aged <-chan time.Time
	for ctx.Err() == nil {
		some, urgent := b.state()
		if urgent {
			return true
		}
		if some && aged == nil {
			aged = time.After(confirmAfter)
		}
		select {
		case <-aged:
			return true
		case <-b.due:
		case <-ctx.Done():
		}
	}
	return false
}

// collectConfirmations frees the copies of l until it is closed. id is that of its series.
func (l *Link) collectConfirmations(id uint64) {
	backoff := await.Backoff{Min: time.Millisecond, Max: confirmAfter / 2}
	for l.resend.awaitDue(l.ctx) {
		number, err := l.askConfirmed(id)
		switch {
		case err == errNoCheck:
			// No confirmation will come, and the copies would fill up and block all pushes.
			l.resend.stop()
			return
		case err == nil && l.resend.confirm(number):
			backoff.Reset()
		}
		backoff.Sleep(l.ctx)
	}
}

// askConfirmed returns how many pushes of the series the peer is past. errNoCheck means that l cannot find out.
func (l *Link) askConfirmed(id uint64) (uint64, error) {
	p, node := l.pool, l.peer.name
	if !p.hasSlotForCalls(l.peer) {
		// The question is not worth evicting another connection.
		return 0, errNoCheck
	}
	ctx, cancel := context.WithTimeout(l.ctx, p.TimeFor(node, 3*dialTrips, 3*p.Heartbeat))
	defer cancel()
	calls, failure := p.Connect(ctx, Calls, node, UntilOpen)
	if failure != nil {
		return 0, failure.Err
	}
	defer calls.Release()
	level, err := calls.Protocol(ctx)
	switch {
	case err != nil:
		return 0, err
	case calls.Endpoint.Instance != l.Endpoint.Instance:
		return 0, ErrReplaced
	case level < protocol.LevelPushSeries:
		return 0, errNoCheck
	}
	reply, err := calls.control().ping(ctx, protocol.TopicPushed, series.AppendNumber(nil, id))
	if err != nil {
		return 0, err
	}
	number, known := series.ParseNumber(reply.Body)
	if !known { // it would not recognize repeats either
		return math.MaxUint64, nil
	}
	return number, nil
}
