package outbox

import (
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// bucketCancellations lists the removed jobs of a replicated outbox whose handlers may still be running, so that the next
// leader can cancel them. It maps an attempt's number to member-length:2 member wirefmt.OutboxJob.
var bucketCancellations = []byte("cancellations")

// rememberCancellation commits a cancellation together with the removal of its job. at may be nil.
func (c *change) rememberCancellation(at *attempt) {
	if at == nil || !c.o.isReplicated() {
		return
	}
	value, err := at.query.Append(delivery.AppendText(nil, at.member))
	store.Must(err)
	c.tx.EnsureBucket(bucketCancellations).Put(store.SeqKey(at.query.Attempt), value)
}

func (o *Outbox) forgetCancellation(at *attempt) {
	if !o.isReplicated() || o.delivering.Err() != nil {
		return
	}
	_ = o.do(o.ctx, func(c *change) error { // after an error, the next leader repeats the cancellation
		c.tx.Bucket(bucketCancellations).Delete(store.SeqKey(at.query.Attempt))
		return nil
	})
}

func (o *Outbox) resumeCancellations() {
	if !o.isReplicated() {
		return
	}
	_ = o.view(func(tx kv.Tx) error { // fails only if this leader is already deposed
		for _, value := range tx.Bucket(bucketCancellations).Pairs(nil) {
			member, rest, _ := delivery.CutText(value)
			query, err := wirefmt.ParseOutboxJob(rest)
			if err != nil {
				continue
			}
			o.tasks.Go(func() {
				at := &attempt{member: member, query: query}
				o.repeatCancel(at)
				o.forgetCancellation(at)
			})
		}
		return nil
	})
}
