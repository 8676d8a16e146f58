package outbox

import (
	"bytes"
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
)

// Reason says why a message became a dead letter.
type Reason uint8

const (
	Expired Reason = 1 + iota // its time to live ended, and it was not handled
	Failed                    // its handler failed too often, or it exceeds the current size limit of either node
	Damaged                   // its record on disk is damaged; it may have been handled
	Unknown                   // it was given up without an answer from the receiver; it may have been handled
)

// String returns "expired", "failed", "damaged" or "unknown".
func (r Reason) String() string {
	if r < Expired || r > Unknown {
		return fmt.Sprintf("reason %d", uint8(r))
	}
	return [...]string{Expired: "expired", Failed: "failed", Damaged: "damaged", Unknown: "unknown"}[r]
}

// setAside makes a dead letter of a waiting message, and drops the oldest ones beyond their bound.
func (c *change) setAside(s stored, reason Reason, text string) {
	c.dequeue(s)
	o, id, dead, order := c.o, ID{s.Node, cmp.Or(s.Seq, 1<<62)}, c.tx.Bucket(bucketAside), c.tx.Bucket(bucketOrder)
	number, err := order.NextSequence()
	must(err)
	for n := uint64(1); dead.Get(idKey(id)) != nil; n++ {
		id.Seq = number<<32 + n // a damaged key, under which there is another already
	}
	v := (&aside{order: number, when: time.Now(), reason: reason, text: text, value: s.value}).encode(id)
	must(dead.Put(idKey(id), v))
	must(order.Put(seqKey(number), idKey(id)))
	c.dead++
	c.deadSize += cost(len(v))
	if reason == Failed {
		c.count(&o.stats.Failed, 1)
	} else if reason != Damaged {
		c.count(&o.stats.Expired, 1)
	}
	c.log(o.quiet.Warn, "message set aside", slog.String("id", id.String()), slog.String("reason", reason.String()), slog.String("err", text))
	for k, v := order.Cursor().First(); k != nil && c.deadSize > o.cfg.MaxDeadBytes; k, v = order.Cursor().First() {
		oldest, _ := parseIDKey(v)
		c.dropAside(oldest, k)
		c.count(&o.stats.Dropped, 1)
		c.log(o.quiet.Error, "dead letter dropped for newer ones", slog.String("id", oldest.String()))
	}
}

// dropAside removes a dead letter, its place in the order, and its idempotency key: what
// is put with that again is stored.
func (c *change) dropAside(id ID, order []byte) {
	dead := c.tx.Bucket(bucketAside)
	if v := dead.Get(idKey(id)); v != nil {
		c.dead--
		c.deadSize -= cost(len(v))
		if a, err := decodeAside(id, v); err == nil {
			c.rekey(id, a.value, 0)
		}
	}
	must(dead.Delete(idKey(id)))
	must(c.tx.Bucket(bucketOrder).Delete(order))
}

// dequeue removes a record from its queue.
func (c *change) dequeue(s stored) {
	queue, st := queueOf(c.tx, s.Node), c.state(s.Node)
	if st == nil || lookup(queue, s.key) == nil { // a cursor has found it, and a search does not
		must(&DamagedError{"queue of receiver " + s.Node, "its keys are out of order"})
	}
	c.resize(st, -1, -cost(len(s.value)))
	if codec.IsGroup(s.Node) {
		c.dropAssignment(s.ID)
	}
	if c.expiry > 0 { // no quota would bound the entry until its time
		r, _ := s.decode()
		must(c.tx.Bucket(bucketExpiry).Delete(timeKey(r.expires, s.ID)))
	}
	must(queue.Delete(s.key))
}

// damagedRecord sets aside a record that is not what was written.
func (c *change) damagedRecord(s stored, err error) {
	c.damaged(err)
	c.setAside(s, Damaged, err.Error())
}

// findAside returns a dead letter, and its key in bucketOrder.
func findAside(tx *bbolt.Tx, id ID) (a aside, order []byte, err error) {
	v := tx.Bucket(bucketAside).Get(idKey(id))
	if v == nil {
		return aside{}, nil, ErrNotFound
	}
	a, damaged := decodeAside(id, v)
	if damaged == nil {
		return a, seqKey(a.order), nil
	}
	for k, v := range pairs(tx.Bucket(bucketOrder), nil) {
		if bytes.Equal(v, idKey(id)) {
			return a, k, nil
		}
	}
	return a, nil, nil
}
