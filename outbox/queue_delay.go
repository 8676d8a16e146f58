package outbox

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// A delayed job is stored outside the queues and uses no memory. When it is due, it joins the end of its queue.
var (
	bucketDelayed = []byte("delayed") // idKey of the job ID → record
	bucketDue     = []byte("due")     // index of dueKeys
)

// maxDelay is far longer than any job needs. It catches times given in the wrong unit.
const maxDelay = 10 * 366 * 24 * time.Hour

// dueKey returns the index key of a delayed job. It uses system time, because the Outbox's clock stops during a
// suspend.
func dueKey(begin int64, id ID) []byte { return timeKey(instant(begin), id) }

// beginOf converts t to Unix milliseconds, rounding up so that no job starts early.
func beginOf(t time.Time) int64 { return t.Add(time.Millisecond - 1).UnixMilli() }

// delayedRecord returns the record of a delayed job. Its value is nil if there is none.
func delayedRecord(tx kv.Tx, id ID) stored {
	key := idKey(id)
	return stored{id, key, tx.Bucket(bucketDelayed).Get(key)}
}

func hasDelayed(tx kv.Tx, node string) bool {
	return string(nodeOfKey(firstKey(tx.Bucket(bucketDelayed), idKey(ID{Node: node})))) == node
}

func (c *change) delay(id ID, begin int64, value []byte) {
	growingBucket(c.tx, bucketDelayed).Put(idKey(id), addRecordChecksum(id, value))
	c.tx.EnsureBucket(bucketDue).Put(dueKey(begin, id), nil)
	c.countDelayed(id.Node, value, 1)
}

func (c *change) undelay(s stored, begin int64) assignment {
	c.tx.Bucket(bucketDelayed).Delete(s.key)
	c.tx.EnsureBucket(bucketDue).Delete(dueKey(begin, s.ID))
	c.countDelayed(string(nodeOfKey(s.key)), s.value, -1) // s.Node is unset if the key is damaged
	return c.takeAssignment(s.ID)
}

func (c *change) postpone(s stored, r *record, a assignment, delay time.Duration) {
	if r.expires > 0 {
		delay = min(delay, r.expires.sub(c.o.clock.now()))
	}
	id := s.jobID()
	r.jobID, r.begin = id.Seq, beginOf(time.Now().Add(delay))
	c.dequeue(s)
	c.unindexJob(s.ID, s.value)
	c.delay(id, r.begin, r.encode(id))
	c.writeAssignment(id, a)
}

func (c *change) enqueueDelayed(s stored) {
	r, err := s.decode()
	a := c.undelay(s, r.begin)
	if err != nil {
		c.damagedDelayed(s, err)
		return
	}
	now := time.Now().UnixMilli()
	r.begin = min(r.begin, now)
	if r.ttl > 0 && r.expires == 0 { // the TTL runs from the scheduled start, even if this node was down then
		late := time.Duration(now-r.begin) * time.Millisecond
		r.expires = c.o.clock.now().add(max(r.ttl-late, 0))
	}
	if c.state(s.Node) == nil { // the state was lost to damage
		c.addReceiver(s.Node)
	}
	seqID := c.enqueue(s.Node, r.expires, r.encode(s.ID))
	if a != (assignment{}) {
		c.writeAssignment(seqID, a)
	}
}

// damagedDelayed dead-letters a corrupt delayed job after undelay has removed it.
func (c *change) damagedDelayed(s stored, err error) {
	c.damaged(err)
	c.countDead(s.Node, 1)
	c.indexJob(c.storeDeadLetter(s.ID, deadLetter{when: time.Now(), reason: Damaged, text: err.Error(), value: s.value}), s.value)
}

func (c *change) enqueueDue(limit int) {
	size := 0
	for _, k := range keysUntil(c.tx, bucketDue, instant(time.Now().UnixMilli()), limit) {
		if size > commitBytes || c.isLarge() {
			break
		}
		_, id, _ := parseTimeKey(k)
		c.tx.Bucket(bucketDue).Delete(k)
		if s := delayedRecord(c.tx, id); s.value != nil {
			size += len(s.value)
			c.enqueueDelayed(s)
		}
	}
}

func (o *Outbox) schedule() {
	const most = 1024 // jobs per commit; limited because Puts wait for the commit
	limit, backoff := most, reclaimBackoff
	for o.awaitDue() {
		step := limit
		err := o.doOp(o.ctx, &op{extraSize: 1, apply: func(c *change) error {
			c.enqueueDue(step)
			return nil
		}})
		o.mu.Lock()
		o.beginErr = err
		o.mu.Unlock()
		switch {
		case err == nil:
			limit, backoff = min(2*limit, most), reclaimBackoff
		case limit > 1: // a full disk may still have space for one job
			limit = 1
		default: // the error has been logged
			backoff.Sleep(o.ctx)
		}
	}
}

// awaitDue returns false when the Outbox is closed.
func (o *Outbox) awaitDue() bool {
	for o.ctx.Err() == nil {
		o.mu.Lock()
		due := o.due
		o.mu.Unlock()
		var timer <-chan time.Time
		if due > 0 {
			left := time.Until(time.UnixMilli(due))
			if left <= 0 {
				return true
			}
			timer = time.After(min(left, clockCheckInterval))
		}
		select {
		case <-timer:
		case <-o.rescheduled:
		case <-o.ctx.Done():
		}
	}
	return false
}

func (c *change) countAllDelayed() {
	for k, v := range c.tx.Bucket(bucketDelayed).Pairs(nil) {
		c.countDelayed(string(nodeOfKey(k)), v, 1)
	}
}

func (c *change) loadDelayed() {
	c.countAllDelayed()
	var damaged []stored
	had := c.verifyIndex(bucketDue, func(add func(key []byte)) {
		damaged = nil
		for k, v := range c.tx.Bucket(bucketDelayed).Pairs(nil) {
			id, _ := parseIDKey(k)
			if r, err := decodeRecord(id, v); err == nil {
				add(dueKey(r.begin, id))
			} else {
				damaged = append(damaged, stored{id, k, v})
			}
		}
	})
	if had > c.delayed {
		c.count(&c.o.stats.Vanished, had-c.delayed)
		c.damaged(&DamagedError{"list of delayed jobs", fmt.Sprintf("it has %d records, expected %d", c.delayed, had)})
	}
	for _, s := range damaged {
		_, err := s.decode()
		c.undelay(s, 0)
		if valid.Target(s.Node) != nil || s.Seq == 0 { // the dead letter needs an ID that a user can type
			s.ID = ID{"damaged", firstJobID}
		}
		c.damagedDelayed(s, err)
	}
}
