package pubsub

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

const (
	batchBytes   = 512 << 10
	stallTime    = time.Second // without an answer, after which a full queue drops instead of delaying Publish
	maxGapTopics = 1024
	maxCollects  = 64 // at once for one peer, which leaves most of its connection to other calls
)

// sendQueue is the messages for one peer. One batch is in flight and is repeated until it is answered,
// which keeps the order. The messages that are published meanwhile form the next ones.
type sendQueue struct {
	batches   []*batch
	bytes     int
	maxCall   int            // the smaller limit of both nodes
	busySince time.Time      // when the first batch became the first
	gaps      map[string]int // by topic: dropped after all that is queued
	wakeUp    chan struct{}  // buffered; nil until the sender runs

	collecting semaphore
}

type batch struct {
	number   uint64
	buf      *[]byte
	messages int
	last     codec.TopicHead // of the last run
	countAt  int             // where its count is
	sealed   bool            // it has been sent, and cannot grow

	done chan struct{} // closed when it leaves the queue or its peer is down; nil unless it is awaited
	err  error
}

var buffers = sync.Pool{New: func() any { return new([]byte) }}

var errPeerGone = errors.New("the node has left or failed")

func (x *publisher) hasRoom(p *peer, size int) bool {
	return p.bytes == 0 || p.bytes+size <= x.cfg.QueueBytes
}

// queue adds a message to the queue of p and returns its batch. With an error, the message is a gap.
func (x *publisher) queue(p *peer, h *codec.TopicHead, body []byte) (b *batch, err error) {
	if limit := p.maxCall - mailboxOverhead; len(body) > limit {
		err = &codec.LimitError{What: "body", Size: len(body), Limit: limit}
	} else if !x.hasRoom(p, len(body)) {
		err = ErrLagged
	}
	if err != nil {
		p.noteGap(h.Topic, 1)
		x.dropped(p.name, 1, err)
		x.startSending(p)
		return nil, err
	}
	if p.gaps != nil {
		x.queueGaps(p)
	}
	size := h.Size() + len(body)
	b = x.tail(p, size)
	buf := *b.buf
	if need := len(buf) + size; need > cap(buf) { // append would grow a large batch in many small steps
		buf = append(make([]byte, 0, max(need, min(8*need, batchBytes))), buf...)
	}
	if b.last != *h {
		buf = h.Append(buf, 0)
		b.last, b.countAt = *h, len(buf)-4
	}
	binary.BigEndian.PutUint32(buf[b.countAt:], binary.BigEndian.Uint32(buf[b.countAt:])+1)
	p.grow(b, codec.AppendTopicBody(buf, body))
	b.messages++
	return b, nil
}

func (q *sendQueue) grow(b *batch, buf []byte) {
	q.bytes += len(buf) - len(*b.buf)
	*b.buf = buf
}

// tail returns a batch with room for size bytes at the end of the queue.
func (x *publisher) tail(p *peer, size int) *batch {
	if len(p.batches) == 0 {
		p.busySince = time.Now()
	} else if b := p.batches[len(p.batches)-1]; !b.sealed && len(*b.buf)+size <= min(batchBytes, p.maxCall, x.cfg.QueueBytes/4) {
		return b
	}
	b := &batch{number: x.nextNumber(), buf: buffers.Get().(*[]byte)}
	*b.buf = (*b.buf)[:0]
	p.grow(b, codec.TopicCall{Op: codec.TopicBatch, From: x.node.Instance(), To: p.id, Number: b.number}.Append(*b.buf))
	p.batches = append(p.batches, b)
	x.startSending(p)
	return b
}

func (q *sendQueue) noteGap(topic string, count int) {
	if q.gaps == nil {
		q.gaps = make(map[string]int)
	}
	if q.gaps[topic] == 0 && len(q.gaps) >= maxGapTopics {
		topic = ""
	}
	q.gaps[topic] += min(count, codec.MaxTopicCount-q.gaps[topic])
}

func (x *publisher) queueGaps(p *peer) {
	for topic, count := range p.gaps {
		if topic == "" || x.mayReceive(p, "", topic) {
			h := codec.TopicHead{Kind: codec.TopicGap, Topic: topic}
			b := x.tail(p, h.Size())
			b.last = h
			p.grow(b, h.Append(*b.buf, count))
		}
	}
	p.gaps = nil
}

func (x *publisher) dropped(target string, count int, why error) {
	x.stats.Dropped += uint64(count)
	x.log.Warn("published messages dropped", "peer", target, "messages", count, "err", why)
}

// dropQueue turns the batches of p into gaps, except for the first keep. A peer that may return keeps the
// batch in flight: only repeating it tells whether it has arrived.
func (x *publisher) dropQueue(p *peer, keep int) {
	why, count := errPeerGone, 0
	if x.closed {
		why = ErrClosed
	}
	for i, b := range p.batches {
		if b.sealed || i < keep {
			b.finish(failure(p.name, unicast.Unknown, why))
		} else {
			b.finish(failure(p.name, unicast.NotDelivered, why))
		}
		if i >= keep {
			c, _ := parseCall(*b.buf)
			for _, r := range c.runs {
				p.noteGap(r.Topic, r.Count)
			}
			p.bytes -= len(*b.buf)
			count += b.messages
			p.batches[i] = nil
		}
	}
	if p.batches = p.batches[:min(keep, len(p.batches))]; count > 0 {
		x.dropped(p.name, count, why)
	}
}

func (b *batch) finish(err error) {
	if b.sealed = true; b.done != nil {
		b.err = err
		close(b.done)
		b.done = nil
	}
}

func (x *publisher) startSending(p *peer) {
	if len(p.batches)+len(p.gaps) == 0 {
		return
	}
	if p.wakeUp == nil {
		p.wakeUp = make(chan struct{}, 1)
		x.spawn(func() { x.send(p) })
	}
	select {
	case p.wakeUp <- struct{}{}:
	default:
	}
}

// send delivers the batches of p until p is removed. It locks x.mu.
func (x *publisher) send(p *peer) {
	var delivered *batch
	for failures := 0; p.ctx.Err() == nil; {
		b := x.nextBatch(p, delivered)
		if delivered = nil; b == nil {
			select {
			case <-p.wakeUp:
			case <-p.ctx.Done():
			}
			continue
		}
		forbidden, err := x.mail.RequestReserved(p.ctx, p.name, reservedTopic, *b.buf)
		if err != nil {
			if failures++; wait(p.ctx, nil, backoff(failures)) && failures%8 == 0 {
				x.log.Warn("cannot deliver published messages; still trying", "peer", p.name, "err", err)
			}
			continue
		}
		if delivered, failures = b, 0; len(forbidden) > 0 {
			x.log.Warn("a subscriber's policy rejects what this node publishes", "peer", p.name, "topic", string(forbidden[:min(len(forbidden), 255)]))
		}
	}
}

// nextBatch removes the delivered batch, if any, and returns the one to send, if any. It locks x.mu.
func (x *publisher) nextBatch(p *peer, delivered *batch) *batch {
	x.mu.Lock()
	defer x.mu.Unlock()
	if delivered != nil && p.presence != left {
		p.batches[0] = nil
		p.batches, p.busySince = p.batches[1:], time.Now()
		p.bytes -= len(*delivered.buf)
		x.stats.Sent += uint64(delivered.messages)
		delivered.finish(nil)
		buffers.Put(delivered.buf)
		x.progress.Ring()
	}
	if p.presence != alive {
		return nil
	}
	if len(p.batches) == 0 {
		if x.queueGaps(p); len(p.batches) == 0 {
			return nil
		}
	}
	p.batches[0].sealed = true
	return p.batches[0]
}

// outcomeAt returns the outcome of a message in b: that it has arrived or, with an ack, that it was handled.
// The latter takes a call of its own, so that a slow handler does not hold up the next batch.
func (x *publisher) outcomeAt(p *peer, b *batch, ack uint64) outcome {
	if b.done == nil {
		b.done = make(chan struct{})
	}
	done := b.done
	return outcome{p.name, func(ctx context.Context) (string, error) {
		select {
		case <-done:
		case <-ctx.Done():
			return "", failure(p.name, unicast.Unknown, ctx.Err())
		}
		if b.err != nil {
			return "", b.err
		}
		if ack == 0 {
			return p.name, nil
		}
		return x.collect(ctx, p, ack)
	}}
}

// collect asks for the result of a delivered message. It does not need x.mu.
func (x *publisher) collect(ctx context.Context, p *peer, ack uint64) (handledBy string, err error) {
	if !p.collecting.acquire(ctx) {
		return "", failure(p.name, unicast.Unknown, ctx.Err())
	}
	defer p.collecting.release()
	reply, err := x.call(ctx, p.instance, codec.TopicCollect, ack)
	if e, ok := errors.AsType[*unicast.Error](err); ok {
		if errors.Is(e, context.DeadlineExceeded) { // the handler runs on
			return "", failure(p.name, unicast.Unknown, context.DeadlineExceeded)
		}
		return "", failure(p.name, max(e.Outcome, unicast.Unknown), e.Err)
	}
	if len(reply) == 1 {
		switch codec.TopicOutcome(reply[0]) {
		case codec.TopicHandled:
			return p.name, nil
		case codec.TopicUnmatched:
			return "", nil
		case codec.TopicDeferred:
			return "", ErrDeferred
		case codec.TopicForbidden:
			return "", failure(p.name, unicast.NotDelivered, unicast.ErrForbidden)
		case codec.TopicUnseen:
			return "", failure(p.name, unicast.NotDelivered, ErrUnseen)
		case codec.TopicPartlyUnseen:
			return "", failure(p.name, unicast.Unknown, ErrUnseen)
		case codec.TopicLagged: // other subscriptions there may have handled it
			return "", failure(p.name, unicast.Unknown, ErrLagged)
		}
	}
	return "", failure(p.name, unicast.Unknown, unicast.ErrForgotten)
}
