package peer

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/budget"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// A home or a relay holds megabytes of a spliced connection in its kernel, and may stop before a slow receiver has read
// them. So such a link keeps a copy of each push until the receiver confirms it, and the next link repeats the others.
//
// The sender asks for confirmations over the link for calls. On the connection of the pushes they could arrive after
// the sender has closed it, and its kernel would then drop the unsent bytes.

const (
	minKeptBytes = 4 << 20 // for a smaller Config.QueueBytes: the copies are also the window of the link
	keptOverhead = 32      // bytes for each copy
	keptBlock    = 16 << 10

	confirmAfter = time.Second // or when a quarter of the memory is used
)

// kept are the copies of the pushes that a link has accepted, and its peer has not confirmed.
type kept struct {
	out *sp.PushConn

	mu      sync.Mutex
	off     bool     // the peer confirms nothing, so nothing is kept
	first   uint64   // the number of frames[0]
	frames  [][]byte // in the order of the wire
	block   []byte   // has the latest small frames
	memory  budget.Account
	enough  int            // bytes that are worth a question at once
	sending bool           // a push waits for room, and all others wait behind it
	starved bool           // that push waits for a confirmation
	changed await.Notifier // sending has ended, or there is more room
	due     chan struct{}
}

// startKeeping makes l keep its pushes, if a third node splices it. No push has been queued yet.
func (l *Link) startKeeping() {
	p, level := l.pool, l.KnownProtocol()
	// A peer whose protocol is not known yet may confirm, so its pushes are copied until it has answered.
	if !l.Progress().Spliced || level != 0 && level < series.Protocol {
		return
	}
	limit := max(p.SP.QueueBytes, minKeptBytes)
	l.kept = &kept{
		out: l.out, first: l.numbering.next, memory: p.Overlay.Budget.Account(limit), enough: limit / 4,
		due: make(chan struct{}, 1),
	}
	id := l.numbering.id
	p.tasks.Start(func() { l.collectConfirmations(id) })
}

// offer is sp.PushConn.Offer, and keeps a copy.
func (k *kept) offer(head [2]byte, body []byte) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.sending || !k.memory.Fits(len(head)+len(body)+keptOverhead) || !k.out.Offer(head, body) {
		return false
	}
	k.addLocked(head[:], body)
	return true
}

// send is sp.PushConn.Send, and keeps a copy. It also waits for room among the copies.
func (k *kept) send(ctx context.Context, head, body []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.changed.Await(&k.mu, ctx.Done(), k.out.Done(), func() bool { return !k.sending }) {
		return notQueued(ctx)
	}
	k.sending = true
	defer func() {
		k.sending, k.starved = false, false
		k.changed.Notify()
	}()
	fits := func() bool { return k.memory.Fits(len(head) + len(body) + keptOverhead) }
	if !fits() {
		// Only a confirmation makes room, so the peer is asked at once.
		k.starved = true
		k.wake()
	}
	if !k.changed.Await(&k.mu, ctx.Done(), k.out.Done(), fits) {
		return notQueued(ctx)
	}

	k.mu.Unlock()
	err := k.out.Send(ctx, head, body)
	k.mu.Lock()
	if err == nil {
		k.addLocked(head, body)
	}
	return err
}

// notQueued is the error of a push whose time or connection has ended during its wait.
func notQueued(ctx context.Context) error {
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", sp.ErrNotSent, await.Cause(ctx))
	}
	return fmt.Errorf("%w: %w", sp.ErrNotSent, sp.ErrConnectionLost)
}

func (k *kept) addLocked(head, body []byte) {
	if k.off {
		return
	}
	size := len(head) + len(body)
	var frame []byte
	if size > keptBlock/8 {
		frame = make([]byte, 0, size)
	} else {
		if len(k.block) < size {
			k.block = make([]byte, keptBlock)
		}
		frame, k.block = k.block[:0:size], k.block[size:]
	}
	k.frames = append(k.frames, append(append(frame, head...), body...))

	before := k.memory.Held()
	k.memory.Force(size + keptOverhead)
	if before == 0 || before < k.enough && k.memory.Held() >= k.enough {
		// The first copy starts the timer for a question, and many copies make it due.
		k.wake()
	}
}

// awaitConfirmed waits until k, which may be nil, has no copies. It returns false if ctx or the connection ends first.
func (k *kept) awaitConfirmed(ctx context.Context) bool {
	if k == nil {
		return true
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.enough = 1 // no further push follows, so any copy is worth a question
	k.wake()
	return k.changed.Await(&k.mu, ctx.Done(), k.out.Done(), func() bool { return len(k.frames) == 0 })
}

// wake has collectConfirmations look at k again.
func (k *kept) wake() {
	select {
	case k.due <- struct{}{}:
	default:
	}
}

// confirm drops the copies below a number, and reports whether there were any.
func (k *kept) confirm(number uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.confirmLocked(number)
}

func (k *kept) confirmLocked(number uint64) bool {
	count := min(max(number, k.first)-k.first, uint64(len(k.frames)))
	for _, frame := range k.frames[:count] {
		k.memory.Give(len(frame) + keptOverhead)
	}
	clear(k.frames[:count])
	k.frames = k.frames[count:]
	k.first += count
	if len(k.frames) == 0 {
		k.frames, k.block = nil, nil
	}
	k.changed.Notify()
	return count > 0
}

// stop drops all copies, and makes no further ones.
func (k *kept) stop() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.off = true
	k.confirmLocked(math.MaxUint64)
}

// take returns the copies of a connection that has ended, and the number of the first. ok is false after stop.
func (k *kept) take() (frames [][]byte, first uint64, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.changed.Await(&k.mu, nil, nil, func() bool { return !k.sending }) // the end of the connection has woken that push
	frames, k.frames = k.frames, nil
	k.memory.Give(k.memory.Held())
	return frames, k.first, !k.off
}

// state reports whether k, which may be nil, has copies, and whether they are many.
func (k *kept) state() (some, urgent bool) {
	if k == nil {
		return false, false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.frames) > 0, k.starved || k.memory.Held() >= k.enough
}

// awaitDue waits until it is time to ask the peer. It returns false when ctx ends.
func (k *kept) awaitDue(ctx context.Context) bool {
	var aged <-chan time.Time
	for ctx.Err() == nil {
		some, urgent := k.state()
		if urgent {
			return true
		}
		if some && aged == nil {
			aged = time.After(confirmAfter)
		}
		select {
		case <-aged:
			return true
		case <-k.due:
		case <-ctx.Done():
		}
	}
	return false
}

// collectConfirmations frees the copies of l until it is closed. id is that of its series.
func (l *Link) collectConfirmations(id uint64) {
	pauses := await.Backoff{Min: time.Millisecond, Max: confirmAfter / 2}
	for l.kept.awaitDue(l.ctx) {
		number, err := l.askConfirmed(id)
		switch {
		case err == errNoCheck:
			// No confirmation will come, and the copies would fill up and block all pushes.
			l.kept.stop()
			return
		case err == nil && l.kept.confirm(number):
			pauses.Reset()
		}
		pauses.Sleep(l.ctx)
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
	case level < series.Protocol:
		return 0, errNoCheck
	}
	reply, err := calls.control().ping(ctx, series.Topic, series.AppendNumber(nil, id))
	if err != nil {
		return 0, err
	}
	number, known := series.ParseNumber(reply.Body)
	if !known { // it would not recognize repeats either
		return math.MaxUint64, nil
	}
	return number, nil
}
