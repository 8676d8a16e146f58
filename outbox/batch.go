package outbox

import (
	"context"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
)

// batch is what is sent.
type batch struct {
	body    []byte         // nil: the next record is damaged or missing
	at      codec.Endpoint // of the receiver
	probe   bool           // the first for that endpoint: at most firstBytes, even if that leaves no items
	last    uint64         // number of its last item
	headers bool           // a message had headers
	ends    []messageEnd
}

// messageEnd is the size of a batch up to and including one of its messages.
type messageEnd struct {
	seq  uint64
	size int
}

// nextBudget returns the size of the next batch, given that the receiver got as far as
// message last of this one. An inbox answers after shareTime and discards the rest of a batch.
// So a partial answer shrinks the budget to a little more than was used, and a full one
// doubles it.
func (b *batch) nextBudget(budget int, last uint64) int {
	used := 0
	for _, end := range b.ends {
		if end.seq > last {
			return used + used/4 + firstBytes
		}
		used = end.size
	}
	if budget == 0 || budget > batchBytes {
		return 0
	}
	return max(budget, 2*used+firstBytes)
}

// headerSender is a Sender that knows whether a node's release reads headers; *unicast.Messenger is one.
type headerSender interface {
	ReadsHeaders(ctx context.Context, node string) (bool, error)
}

// nextBatch is build, without headers for a receiver that would reject them.
func (o *Outbox) nextBatch(ctx context.Context, q *queue) (batch, error) {
	b, err := o.build(q, true)
	s, ok := o.sender.(headerSender)
	if err != nil || !b.headers || !ok {
		return b, err
	}
	if reads, err := s.ReadsHeaders(ctx, q.node); reads || err != nil {
		return b, err
	}
	return o.build(q, false)
}

// build reads the next batch for q. The first batch for an instance is a probe of at most
// firstBytes: a batch over the receiver's limit would break the connection, and only its answer
// states that limit.
func (o *Outbox) build(q *queue, withHeaders bool) (b batch, err error) {
	o.mu.Lock()
	st, base, reason := q.state, q.state.acked, codec.SkipElsewhere
	if q.rewound && q.rewindTo < base {
		base = q.rewindTo
	}
	if q.peerLostState {
		reason = codec.SkipLost
	}
	b.at = o.online[q.node]
	b.probe = q.peerLimit == 0 || q.limitOf != b.at
	most, budget := o.ownLimit.Load(), q.budget
	if !b.probe {
		most = min(most, q.peerLimit)
	}
	o.mu.Unlock()
	w := codec.OutboxBatch{Stream: st.stream, Acked: base, First: base + 1}
	now, size, seq := o.clock.now(), codec.OutboxBatchSize, st.acked+1
	if base < st.acked {
		w.Items = append(w.Items, codec.OutboxItem{Skip: st.acked - base, Reason: reason})
		size += w.Items[0].Size()
	}
	limit := min(codec.OutboxOverhead+min(o.cfg.MaxMessage, batchBytes), int(most))
	if b.probe {
		limit = min(limit, firstBytes)
	} else if budget > 0 {
		limit = min(limit, budget)
	}
	skip := func(n uint64, reason codec.SkipReason) {
		if last := len(w.Items) - 1; last >= 0 && w.Items[last].Reason == reason {
			w.Items[last].Skip += n
		} else {
			w.Items = append(w.Items, codec.OutboxItem{Skip: n, Reason: reason})
			size += w.Items[last+1].Size()
		}
		seq += n
	}
	err = o.store.view(func(tx *bbolt.Tx) error {
		skips := 2 * (&codec.OutboxItem{Skip: 1}).Size() // a round adds two at most, beside a message that fits
		for s := range records(tx, q.node, seqKey(seq)) {
			if s.Seq > st.offered || len(w.Items) >= codec.MaxOutboxItems-2 || size+skips > limit {
				break
			}
			r, err := s.decode()
			if err != nil {
				break
			}
			if s.Seq > seq {
				skip(s.Seq-seq, codec.SkipGone)
			}
			if !withHeaders {
				r.headers = codec.Headers{}
			}
			b.headers = b.headers || !r.headers.IsZero()
			it := r.item(now)
			switch {
			case s.Seq == st.failed && int64(st.attempts) >= o.cfg.nodeAttempts, tooLarge(&it, most):
				skip(1, codec.SkipFailed)
				continue
			case r.expires > 0 && r.expires <= now:
				skip(1, codec.SkipExpired)
				continue
			}
			if size += it.Size(); size > limit && (len(w.Items) > 0 || b.probe) {
				break // no more is accepted; but any message alone, after the first batch
			}
			b.ends = append(b.ends, messageEnd{seq, size})
			w.Items = append(w.Items, it)
			seq++
		}
		b.last = seq - 1
		if len(w.Items) == 0 && !b.probe {
			return nil
		}
		b.body, err = w.Append(nil) // now, while the bodies are there
		return err
	})
	return b, err
}

// tooLarge reports whether a batch of it alone has more than most bytes: the Sender may have taken more
// when it was put, and the receiver may take less. That is told to skip it, and so says if it had it already.
func tooLarge(it *codec.OutboxItem, most int64) bool {
	return int64(codec.OutboxBatchSize+it.Size()) > most
}
