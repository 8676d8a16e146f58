package outbox

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// fingerprint tells a repeated message from another one with the same idempotency key.
type fingerprint [16]byte

// fingerprint covers what a retry must repeat: Once, Result, the topic and the body.
func (r *record) fingerprint() fingerprint {
	h := sha256.New()
	h.Write(append([]byte{r.flags(), byte(len(r.topic))}, r.topic...))
	h.Write(r.body)
	return fingerprint(h.Sum(nil))
}

// keyEntry is one idempotency key. bucketKeys maps its key to the other fields. bucketKeyTimes
// has until and key, so that the oldest come first.
type keyEntry struct {
	key   []byte // node, 0, idempotency key
	seq   uint64 // 0: the key is not known
	until instant
	sum   fingerprint // zero if an older release wrote the entry; those ignore the field
}

func (e keyEntry) timeKey() []byte { return append(store.SeqKey(uint64(e.until)), e.key...) }

func (c *change) readKey(node, key string) (keyEntry, error) {
	e := keyEntry{key: []byte(node + "\x00" + key)}
	v := c.tx.Bucket(bucketKeys).Get(e.key)
	if v == nil {
		return e, nil
	}
	b, err := verifyChecksum("idempotency key", "key "+string(e.key), v, 16)
	if err == nil {
		e.seq, e.until = binary.BigEndian.Uint64(b), instant(binary.BigEndian.Uint64(b[8:]))
		copy(e.sum[:], b[16:])
	}
	return e, err
}

func (c *change) writeKey(e keyEntry) {
	value := append(store.Append64(make([]byte, store.HeaderSize), e.seq, uint64(e.until)), e.sum[:]...)
	store.Must(c.tx.Bucket(bucketKeys).Put(e.key, store.AddChecksum("key "+string(e.key), value)))
	store.Must(c.tx.Bucket(bucketKeyTimes).Put(e.timeKey(), nil))
	c.keys++
}

func (c *change) forgetKey(timeKey []byte) {
	store.Must(c.tx.Bucket(bucketKeys).Delete(timeKey[8:]))
	store.Must(c.tx.Bucket(bucketKeyTimes).Delete(timeKey))
	c.keys--
}

// keyed returns the number of the message for node that was put with key, or 0. If that message
// has another fingerprint than sum, the error is a *KeyError.
func (c *change) keyed(node, key string, sum fingerprint) (seq uint64, err error) {
	e, err := c.readKey(node, key)
	switch {
	case e.seq == 0:
		return 0, err
	case e.until <= c.o.clock.now():
		c.forgetKey(e.timeKey())
		return 0, nil
	case e.sum == sum:
		return e.seq, nil
	}
	id := ID{node, e.seq}
	first := locate(c.tx, id)
	reused := &KeyError{Key: key, First: id, Waiting: first.shelf == inQueue || first.shelf == amongDelayed, Reason: first.letter.reason}
	if e.sum == (fingerprint{}) {
		// Only the message itself can tell. Without it the Put counts as a repeat, as it did in that release.
		if r, err := first.decode(); err != nil || r.fingerprint() == sum {
			return e.seq, nil
		}
	}
	return 0, reused
}

// repeated is keyed that also finds the same message under the other form of its key; see protocol.BindKey.
func (c *change) repeated(node, key, otherKey string, sum fingerprint) (seq uint64, err error) {
	if key == "" {
		return 0, nil
	}
	seq, err = c.keyed(node, otherKey, sum)
	if seq > 0 || err != nil && !errors.As(err, new(*KeyError)) {
		return seq, err
	}
	return c.keyed(node, key, sum)
}

// remember keeps the key of a message, and forgets the keys that are too old or too many.
func (c *change) remember(id ID, key string, sum fingerprint) {
	now, times := c.o.clock.now(), c.tx.Bucket(bucketKeyTimes).Cursor()
	for k, _ := times.First(); k != nil && (instant(binary.BigEndian.Uint64(k)) <= now || c.keys >= maxKeys); k, _ = times.First() {
		c.forgetKey(k)
	}
	c.keysEnd = now.add(keyMemory)
	c.writeKey(keyEntry{[]byte(id.Node + "\x00" + key), id.Seq, c.keysEnd, sum})
}

// rekey moves the key of the record at id to message seq, if it still stands for that record. With 0 it is forgotten.
func (c *change) rekey(id ID, record []byte, seq uint64) {
	r, _ := decodeRecord(id, record)
	if e, _ := c.readKey(id.Node, r.key); e.seq > 0 && e.seq == jobIDOf(id, record).Seq {
		c.forgetKey(e.timeKey())
		if seq > 0 {
			e.seq = seq
			c.writeKey(e)
		}
	}
}
