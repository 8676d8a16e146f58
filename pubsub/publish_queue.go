package pubsub

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/net/window"
	"github.com/parley-mesh/parley/unicast"
)

const maxGapTopics = 1024

// sendQueue is the messages for one peer, in batches. A batch stays until it is answered.
type sendQueue struct {
	batches     []*batch       // oldest first
	sent        int            // how many of them have been sent, and cannot grow
	unsentBytes int            // of the others
	memory      budget.Account // of all
	gaps        map[string]int // by topic: dropped after all that is queued

	maxCall   int // the smaller limit of both nodes
	batchSize int // that suits the link; 0 until the sender knows

	// See publish_backpressure.go.
	blocked       waitQueue
	lastProgress  time.Time // when bytes last moved, or the queue began to fill
	failingUntil  time.Time // several attempts in a row have failed lately
	progressRead  time.Time
	roundTrip     time.Duration
	roundTripRead time.Time
	full          time.Time // when its link was last seen full
	fullRead      time.Time

	wakeUp chan struct{} // buffered; nil until the sender runs
}

type batch struct {
	*pooledBuffer // the encoded call
	number        uint64
	created       time.Time
	messages      int
	hasGaps       bool
	hasAcks       bool
	kept          []*keptMessage // whose copies or stamps it has

	runsAt  int             // where its runs begin
	last    codec.TopicHead // of the last run
	countAt int             // where the count of that run is

	arrivals []*arrival // of this batch and those that it has absorbed, as far as they are awaited
}

// arrival tells the callers that wait for a batch what became of it.
type arrival struct {
	done chan struct{} // closed when the batch is answered or given up
	err  error
}

// lag returns how long the oldest unanswered message has been queued.
func (q *sendQueue) lag() time.Duration {
	if len(q.batches) == 0 {
		return 0
	}
	return time.Since(q.batches[0].created)
}

// holds reports whether a batch up to that number has something that subscribers wait for.
func (q *sendQueue) holds(number uint64) bool {
	return slices.ContainsFunc(q.batches, func(b *batch) bool { return b.number <= number && (b.messages > 0 || b.hasGaps) })
}

// queueLocked adds a message to the queue of p and returns its batch. With an error, the message is a gap.
// kept is nil unless the message is kept.
func (x *publisher) queueLocked(p *peer, h *codec.TopicHead, body []byte, kept *keptMessage, isFull bool) (*batch, error) {
	err := checkSize(body, p.maxCall)
	if err == nil && isFull {
		err = ErrLagged
		kept.scheduleReplay(p)
	}
	if err != nil {
		p.noteGap(h.Topic, 1)
		x.droppedLocked(p.name, 1, err)
		x.startSendingLocked(p)
		return nil, err
	}
	// Subscribers learn of a gap before they get a later message.
	x.queueGapsLocked(p)
	if kept != nil {
		h = kept.headFor(p, *h)
	}
	b := x.appendMessageLocked(p, h, body, kept)
	b.messages++
	return b, nil
}

// joinRunLocked is the quick way of queue, for most messages of a flood. It adds a message to the last run of p
// if that has the same head and needs no more memory, and reports whether it did.
func (x *publisher) joinRunLocked(p *peer, h *codec.TopicHead, body []byte) bool {
	if len(p.batches) == p.sent || p.gaps != nil || checkSize(body, p.maxCall) != nil {
		// No batch can grow, a gap must go first, or the message is too large for this peer.
		return false
	}
	b := p.batches[len(p.batches)-1]
	need := len(b.buf) + binary.MaxVarintLen32 + len(body)
	if need > cap(b.buf) || need > x.batchLimitLocked(p) || b.last != *h {
		return false
	}
	p.addBody(b, body)
	b.messages++
	return true
}

// appendMessageLocked adds a message to the last batch, or to a new one.
func (x *publisher) appendMessageLocked(p *peer, h *codec.TopicHead, body []byte, kept *keptMessage) *batch {
	b := x.tailLocked(p, h.Size()+len(body))
	if b.last != *h || h.Stamp != 0 {
		// The message begins a new run. A stamp belongs to one message, so it always does.
		p.extend(b, h.Append(b.buf, 0))
		b.last = *h
		b.countAt = len(b.buf) - 4
	}
	p.addBody(b, body)
	if h.Ack != 0 {
		b.hasAcks = true
	}
	if kept != nil {
		b.kept = append(b.kept, kept)
	}
	return b
}

// addBody adds a message to the last run of an unsent batch.
func (q *sendQueue) addBody(b *batch, body []byte) {
	count := b.buf[b.countAt:]
	binary.BigEndian.PutUint32(count, binary.BigEndian.Uint32(count)+1)
	q.extend(b, codec.AppendTopicBody(b.buf, body))
}

// extend gives an unsent batch the length of buf, which is its own memory.
func (q *sendQueue) extend(b *batch, buf []byte) {
	q.unsentBytes += len(buf) - len(b.buf)
	b.buf = buf
}

// batchLimitLocked returns the size up to which a batch for p is filled.
func (x *publisher) batchLimitLocked(p *peer) int {
	return min(max(p.batchSize, window.MinBatch), p.maxCall, x.cfg.QueueBytes/4)
}

// tailLocked returns a batch at the end of the queue whose memory has room for size more bytes.
func (x *publisher) tailLocked(p *peer, size int) *batch {
	limit := x.batchLimitLocked(p)
	if len(p.batches) == 0 {
		return x.newBatchLocked(p, size)
	}
	b := p.batches[len(p.batches)-1]
	need := len(b.buf) + size
	if len(p.batches) == p.sent || need > limit {
		return x.newBatchLocked(p, max(size, batchCapacity(need, limit)-maxBatchHead)) // it is likely to grow as far as the last
	}
	if need > cap(b.buf) {
		p.move(b, batchCapacity(need, limit)).release()
	}
	return b
}

// batchCapacity returns the memory for a batch that has need bytes and may grow to limit. There are few such sizes,
// so that batches are seldom copied, and find an idle buffer that is still in the processor's cache.
func batchCapacity(need, limit int) int {
	size := minPooled
	for size < 2*need {
		size *= 4
	}
	return min(size, limit)
}

// maxBatchHead is the size of a batch without runs.
const maxBatchHead = codec.TopicCallSize + 8

func (x *publisher) newBatchLocked(p *peer, size int) *batch {
	b := &batch{pooledBuffer: getBuffer(maxBatchHead + size), number: x.nextNumberLocked(), created: time.Now()}
	p.memory.Force(cap(b.buf))
	p.extend(b, x.batchCallLocked(p, b, 0).Append(b.buf))
	b.runsAt = len(b.buf)
	if len(p.batches) == 0 {
		// The time in which the queue was empty is no stall.
		p.lastProgress = b.created
	}
	p.batches = append(p.batches, b)
	x.startSendingLocked(p)
	return b
}

// batchCallLocked returns the head of b.
func (x *publisher) batchCallLocked(p *peer, b *batch, previous uint64) codec.TopicCall {
	c := codec.TopicCall{Op: codec.TopicBatch, From: x.node.Instance(), To: p.id, Number: b.number}
	if p.extended {
		c.Op = codec.TopicChainedBatch
		c.Previous = previous
	}
	return c
}

// move copies b into new memory of at least size bytes, and returns the old one.
func (q *sendQueue) move(b *batch, size int) *pooledBuffer {
	old := b.pooledBuffer
	b.pooledBuffer = getBuffer(size)
	b.buf = append(b.buf, old.buf...)
	q.memory.Release(cap(old.buf))
	q.memory.Force(cap(b.buf))
	return old
}

// merge lets the first unsent batch absorb those behind it, up to limit bytes. A backlog is formed before the
// link has shown its rate, and its small batches would not fill a fast one.
func (q *sendQueue) merge(limit int) {
	b, rest := q.batches[q.sent], q.batches[q.sent+1:]
	size, n := len(b.buf), 0
	for n < len(rest) && size+len(rest[n].buf) <= limit {
		size += len(rest[n].buf)
		n++
	}
	if n == 0 {
		return
	}
	q.move(b, size).release()
	for _, next := range rest[:n] {
		q.unsentBytes -= len(next.buf)
		q.extend(b, append(b.buf, next.buf[next.runsAt:]...))
		b.messages += next.messages
		b.hasGaps = b.hasGaps || next.hasGaps
		b.hasAcks = b.hasAcks || next.hasAcks
		b.kept = append(b.kept, next.kept...)
		b.arrivals = append(b.arrivals, next.arrivals...)
		q.memory.Release(cap(next.buf))
		next.release()
	}
	q.batches = slices.Delete(q.batches, q.sent+1, q.sent+1+n)
}

func (q *sendQueue) noteGap(topic string, count int) {
	if q.gaps == nil {
		q.gaps = make(map[string]int)
	}
	if q.gaps[topic] == 0 && len(q.gaps) >= maxGapTopics {
		// Further topics share one count, which all subscriptions of the peer outside of groups are told.
		topic = ""
	}
	q.gaps[topic] += min(count, codec.MaxTopicCount-q.gaps[topic])
}

// queueGapsLocked queues what p has to learn about dropped messages: their counts, and then the kept ones among them.
func (x *publisher) queueGapsLocked(p *peer) {
	if p.gaps == nil || p.have == 0 { // without a fetch, its formats and its limit are unknown
		return
	}
	gaps := p.gaps
	p.gaps = nil
	for topic, count := range gaps {
		if count == 0 || topic != "" && !x.mayReceive(p, "", topic) {
			// The entry only stands for a kept message that is owed, or the policy keeps the peer from its topic.
			continue
		}
		h := codec.TopicHead{Kind: codec.TopicGap, Topic: topic}
		b := x.tailLocked(p, h.Size())
		b.last = h
		b.hasGaps = true
		p.extend(b, h.Append(b.buf, count))
	}
	x.replayMissedLocked(p)
}

func (x *publisher) droppedLocked(target string, count int, why error) {
	x.stats.Dropped += uint64(count)
	x.log.Warn("published messages dropped", "peer", target, "messages", count, "err", why)
}

// dropQueueLocked turns the batches of p into gaps. A peer that may return keeps those that were sent:
// only repeating them tells whether they have arrived.
func (x *publisher) dropQueueLocked(p *peer, why error) {
	for i, b := range p.batches {
		outcome := unicast.NotDelivered
		if i < p.sent {
			outcome = unicast.Unknown
		}
		b.finish(failure(p.name, outcome, why))
	}
	if p.presence == left {
		// No answer will come, so the batches in flight are dropped too.
		p.sent = 0
	}
	count := 0
	for _, b := range p.batches[p.sent:] {
		c, _ := parseCall(b.buf)
		for _, r := range c.runs {
			p.noteGap(r.Topic, r.lost())
		}
		for _, k := range b.kept {
			k.scheduleReplay(p)
		}
		count += b.messages
		p.memory.Release(cap(b.buf))
	}
	p.batches = slices.Delete(p.batches, p.sent, len(p.batches))
	p.unsentBytes = 0
	if count > 0 {
		x.droppedLocked(p.name, count, why)
	}
}

// arrival returns what a caller waits for whose message was just added to b.
func (b *batch) arrival() *arrival {
	if len(b.arrivals) == 0 {
		b.arrivals = append(b.arrivals, &arrival{done: make(chan struct{})})
	}
	return b.arrivals[0]
}

func (b *batch) finish(err error) {
	for _, a := range b.arrivals {
		a.err = err
		close(a.done)
	}
	b.arrivals = nil
}
