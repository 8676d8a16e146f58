package outbox

import (
	"encoding/binary"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// This file counts crashes for the messages that a node addresses to itself. Their sender crashes with their receiver,
// so queue.unanswered must be on disk. That costs a commit for each batch, so it is saved only while messages from before
// Open are being sent. Close deletes the record.

var keyUnanswered = []byte("unanswered") // in store.MetaBucket: last:8 lostUpTo:8 crashes:8

func (c *change) loadOwnQueue() {
	st := c.state(c.o.name)
	if st == nil {
		return
	}
	var u unanswered
	if b, err := verifyChecksum("", "unanswered", c.tx.Bucket(store.MetaBucket).Get(keyUnanswered), 24); err == nil {
		u.last, u.lostUpTo, u.crashes = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]), uint32(binary.BigEndian.Uint64(b[16:]))
	}
	c.then(func() {
		q := c.o.queues[c.o.name]
		q.unanswered, q.saveUpTo = u, st.next-1
	})
}

// saveUnanswered records that the messages up to last are in flight, or that none is if last is 0.
func (o *Outbox) saveUnanswered(q *queue, last uint64) {
	if q.saveUpTo == 0 || o.stateOf(q).acked >= q.saveUpTo {
		return
	}
	u := &q.unanswered // only this goroutine writes it
	value := store.AddChecksum("unanswered", store.Append64(make([]byte, store.HeaderSize), last, u.lostUpTo, uint64(u.crashes)))
	_ = o.do(o.ctx, func(c *change) error { // a full disk must not stop the delivery
		c.tx.Bucket(store.MetaBucket).Put(keyUnanswered, value)
		return nil
	})
}

func (c *change) forgetUnanswered() error {
	c.tx.Bucket(store.MetaBucket).Delete(keyUnanswered)
	return nil
}
