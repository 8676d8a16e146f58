package outbox

import (
	"cmp"
	"encoding/binary"
	"log/slog"
	"maps"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A queue is the in-memory state of one receiver, which is a node or a group. The messages themselves stay on disk.
// While the receiver is reachable and has messages, one goroutine runs Outbox.deliver or Outbox.deliverToGroup for
// it. Outbox.mu guards the fields.
type queue struct {
	node  string
	state state // the last committed state

	running bool          // a delivery goroutine is running
	pool    *pool         // set for a group while running is true
	ended   time.Time     // when the last delivery goroutine exited
	wake    chan struct{} // buffered; signaled to start the next attempt early
	grown   chan struct{} // buffered; signaled when messages may have been added

	peerLimit int64          // the receiver's batch size limit in bytes; 0 if unknown
	limitOf   codec.Endpoint // the instance that reported peerLimit; the limit may change after a restart

	rewindTo      uint64    // the receiver's watermark, if that is below state.acked
	rewound       bool      // rewindTo is valid
	peerLostState bool      // the receiver's inbox has lost messages that it had acknowledged
	problem       string    // why the latest attempt failed; empty after a success
	noListener    bool      // the latest attempt failed because the topic has no listener
	retryAt       time.Time // zero unless delivery is backing off
	inFlight      bool
	flightEnded   time.Time // when inFlight last changed
	handling      running
	paused        headPause
	unanswered    unanswered
	saveUpTo      uint64 // set by Open to the last message in this node's own queue; see saveUnanswered

	warnedOfResults time.Time // used only by the committing goroutine; see admitResultOf

	linkState // not guarded by Outbox.mu
}

func newQueue(node string, st state) *queue {
	return &queue{node: node, state: st, wake: make(chan struct{}, 1), grown: make(chan struct{}, 1)}
}

// reachableLocked reports whether delivery to node can run. A group is always reachable, because its pool waits for
// members. o.mu is held.
func (o *Outbox) reachableLocked(node string) bool {
	_, online := o.online[node]
	isWatching := o.online != nil // Open has finished
	return (online || isWatching && protocol.IsGroup(node)) && o.delivering.Err() == nil
}

// o.mu is held.
func (o *Outbox) kickLocked(node string) {
	q := o.queues[node]
	o.trackLocked(node, q != nil && q.state.count > 0 && !o.closed)
	if q != nil && q.pool != nil {
		await.Signal(q.wake)
	}
	if q != nil && q.inFlight {
		await.Signal(q.grown)
	}
	if q == nil || q.running || o.closed || q.state.count == 0 || !o.reachableLocked(node) {
		return
	}
	deliver := o.deliver
	if protocol.IsGroup(node) {
		deliver = o.deliverToGroup
	}
	q.running = true
	o.tasks.Go(func() { deliver(q) }) // exits when the queue is empty, the receiver is gone or the Outbox closes
}

// trackLocked keeps a receiver in the member list while it has queued messages. A leaf might otherwise never learn of
// another leaf. o.mu is held.
func (o *Outbox) trackLocked(node string, isAwaited bool) {
	switch release := o.tracked[node]; {
	case isAwaited && release == nil:
		o.tracked[node] = o.cluster.Track(node)
	case !isAwaited && release != nil:
		release()
		delete(o.tracked, node)
	}
}

// shouldContinue reports whether q has messages that can be delivered. If not, it marks the delivery as stopped.
func (o *Outbox) shouldContinue(q *queue) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.reachableLocked(q.node) || q.state.count == 0 || o.queues[q.node] != q {
		q.running, q.pool, q.ended = false, nil, time.Now()
		q.problem, q.retryAt = "", time.Time{}
		return false
	}
	return true
}

func (o *Outbox) watchReceivers() {
	for set := range o.cluster.Providers(o.ctx, messengerService) {
		o.mu.Lock()
		before := o.online
		o.online = maps.Collect(maps.All(set))
		for node, q := range o.queues {
			if at, online := set[node]; before[node] != at && (online || q.running) {
				await.Signal(q.wake)
			}
			o.kickLocked(node)
		}
		for member := range o.acks {
			if _, online := set[member]; !online {
				delete(o.acks, member)
			}
		}
		o.mu.Unlock()
	}
}

// waitFor waits for d before the next attempt. It reports whether q.wake ended the wait early, in which case the
// caller resets its backoff.
func (o *Outbox) waitFor(q *queue, d time.Duration, why string, noListener bool) (woken bool) {
	o.mu.Lock()
	q.problem, q.noListener, q.retryAt = why, noListener, time.Now().Add(d)
	o.mu.Unlock()
	o.log.Debug("delivery is waiting", slog.String("peer", q.node), slog.Duration("for", d), slog.String("err", why))
	select {
	case <-o.delivering.Done():
	case <-q.wake:
		woken = true
	case <-time.After(d):
	}
	o.mu.Lock()
	q.retryAt = time.Time{}
	o.mu.Unlock()
	return woken
}

// A stall tracks how long a receiver has been postponing the same message.
type stall struct {
	seq    uint64
	since  time.Time
	warnAt time.Time
}

func (o *Outbox) warnIfStalled(q *queue, s *stall, why string) {
	st, now := o.stateOf(q), time.Now()
	head, waiting := ID{q.node, st.acked + 1}, st.count
	if s.seq != head.Seq {
		*s = stall{head.Seq, now, now.Add(stallTime)}
	}
	if now.After(s.warnAt) {
		s.warnAt = now.Add(time.Hour)
		head.Seq = cmp.Or(o.peek(head).jobID, head.Seq)
		o.log.Warn("a message blocks its queue until it is handled, is removed or expires", slog.String("id", head.String()),
			slog.Uint64("waiting", waiting), slog.Duration("for", now.Sub(s.since).Round(time.Second)), slog.String("err", why))
	}
}

// state is the persistent part of a queue: its sequence numbers, its size, and the failures of its first message.
type state struct {
	stream   wirefmt.OutboxStream
	inbox    [16]byte // ID of the receiver's inbox; zero before its first reply
	next     uint64   // sequence number of the next message, starting at 1
	acked    uint64   // the outcome of every message up to this number is known
	offered  uint64   // no message above this number has ever been sent
	count    uint64   // messages in the queue
	bytes    uint64   // size of those messages, as counted toward the quota
	failed   uint64   // sequence number of the message whose handler has failed, or 0
	attempts uint32   // number of failures of that message
	text     string   // the last error text, at most delivery.MaxFailText bytes

	// tracedFrom is the sequence number from which a message that has left no record is known to have been delivered;
	// see job_result.go. Older releases write 0.
	tracedFrom uint64

	// These fields are not persisted; see recovery_restore.go.
	mustJump        bool // next and higher numbers may have been issued before Open
	awaitsWatermark bool // the receiver has not replied since Open, so offered must not increase
}

const stateSize = 16 + 16 + 7*8 + 4

// failuresOf returns the failure count of message seq, which may include the attemptsNever bit.
func (s *state) failuresOf(seq uint64) uint32 {
	if seq != s.failed {
		return 0
	}
	return s.attempts
}

func (s *state) encode(node string) []byte {
	b := make([]byte, store.HeaderSize, store.HeaderSize+stateSize+len(s.text))
	b = append(b, s.stream[:]...)
	b = append(b, s.inbox[:]...)
	b = store.Append64(b, s.next, s.acked, s.offered, s.count, s.bytes, s.failed, s.tracedFrom)
	b = binary.BigEndian.AppendUint32(b, s.attempts)
	return store.AddChecksum("receiver "+node, append(b, s.text...))
}

func decodeState(node string, value []byte) (state, error) {
	b, err := verifyChecksum("state of receiver "+node, "receiver "+node, value, stateSize)
	if err != nil {
		return state{}, err
	}
	number := func(i int) uint64 { return binary.BigEndian.Uint64(b[32+8*i:]) }
	return state{
		stream: wirefmt.OutboxStream(b), inbox: [16]byte(b[16:]),
		next: number(0), acked: number(1), offered: number(2), count: number(3), bytes: number(4), failed: number(5),
		tracedFrom: number(6),
		attempts:   binary.BigEndian.Uint32(b[32+7*8:]),
		text:       string(b[stateSize:]),
	}, nil
}

// If admitReceiver returns an error, nothing has changed.
func (c *change) admitReceiver(node string) error {
	if c.state(node) != nil {
		return nil
	}
	if len(c.o.queues)+len(c.states) >= maxReceivers && !c.evictReceiver() {
		return &FullError{What: fullOfReceivers, Used: maxReceivers, Size: 1, Limit: maxReceivers}
	}
	c.addReceiver(node)
	return nil
}

func (c *change) addReceiver(node string) {
	first := lastNumber(c.tx, node) + 1
	c.states[node] = &state{stream: newStream(), next: first, acked: first - 1, offered: first - 1, tracedFrom: first, mustJump: c.o.hasHistory}
}

func lastNumber(tx kv.Tx, node string) (last uint64) {
	for _, name := range [][]byte{bucketDeadLetters, bucketDelayed, bucketResults} {
		k := tx.Bucket(name).KeyBefore(idKey(ID{node, firstJobID}))
		if id, ok := parseIDKey(k); ok && id.Node == node {
			last = max(last, id.Seq)
		}
	}
	return last
}

// evictReceiver deletes one offline receiver that has no messages, and reports whether it found one. That receiver's
// next message starts a new stream.
func (c *change) evictReceiver() bool {
	if c.tombstones > 0 {
		return false // an empty queue may still hold dead letters under tombstones
	}
	c.o.mu.Lock()
	defer c.o.mu.Unlock()
	for node, q := range c.o.queues {
		_, changed := c.states[node]
		if _, online := c.o.online[node]; q.state.count == 0 && !q.running && !online && !changed && !hasDelayed(c.tx, node) {
			c.states[node], c.o.hasHistory = nil, true
			return true
		}
	}
	return false
}
