package outbox

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// A fingerprint distinguishes a retry of a message from a different message with the same idempotency key.
type fingerprint [16]byte

// fingerprint hashes the fields that must be identical in a retry: Once, Result, the topic and the body.
func (r *record) fingerprint() fingerprint {
	h := sha256.New()
	h.Write(append([]byte{r.flags(), byte(len(r.topic))}, r.topic...))
	h.Write(r.body)
	return fingerprint(h.Sum(nil))
}

type putKeys struct {
	key      string // the idempotency key, or empty
	otherKey string // the same key with or without its topic binding; see protocol.BindKey
	scope    string
	sum      fingerprint
	request  forwardedPut
}

func (r *record) putKeys(extra wiring.PutOptions) putKeys {
	keys := putKeys{key: r.key, request: forwardedPutOf(extra)}
	if r.key == "" {
		return keys
	}
	keys.otherKey, keys.scope, keys.sum = extra.PlainKey, r.keyScope(), r.fingerprint()
	if keys.otherKey == "" {
		keys.otherKey = protocol.BindKey("outbox", r.topic, r.key)
	}
	return keys
}

func (k putKeys) mayRepeat() bool { return k.key != "" || k.request.Number != 0 }

// keyScope returns the prefix of r's idempotency key in the file. A shared outbox scopes keys by topic. Otherwise a
// node could use up the keys of jobs on a topic that the policy denies it.
func (r *record) keyScope() string {
	if r.origin == "" {
		return ""
	}
	return r.topic + "\x00"
}

// keyIndexes are the buckets that order the keys by expiry. New entries go to bucketKeyTimes. A replicated outbox of
// commit 7218594 puts those beyond the first 65,536 in bucketMoreKeyTimes.
var (
	bucketMoreKeyTimes = []byte("morekeytimes")
	keyIndexes         = [][]byte{bucketKeyTimes, bucketMoreKeyTimes}
)

// A keyEntry is a stored idempotency key. bucketKeys maps key to the other fields, and one of keyIndexes orders the
// entries by expiry.
type keyEntry struct {
	key   []byte // node, 0, idempotency key
	seq   uint64 // the message's number, or 0 if the key is not stored
	until instant
	sum   fingerprint // zero if an older release wrote the entry
}

func (e keyEntry) timeKey() []byte { return append(store.SeqKey(uint64(e.until)), e.key...) }

// keyOfTimeKey extracts the key from the result of keyEntry.timeKey. It tolerates damaged input.
func keyOfTimeKey(timeKey []byte) []byte { return timeKey[min(len(timeKey), 8):] }

func entryKey(node, key string) []byte { return []byte(node + "\x00" + key) }

func keyCost(key []byte) int64 {
	const valueSize = store.HeaderSize + 8 + 8 + len(fingerprint{})
	return store.Cost(len(key)+valueSize) + store.Cost(8+len(key))
}

// countKey adds an entry to the totals if sign is 1, and subtracts it if sign is -1.
func (c *change) countKey(key []byte, sign int64) {
	node, _, _ := bytes.Cut(key, []byte{0})
	c.keys += int(sign)
	c.keysSize += sign * keyCost(key)
	c.shares.add(keyShare, string(node), sign*keyCost(key))
}

func (c *change) readKey(node, key string) (keyEntry, error) {
	return c.readEntry(entryKey(node, key))
}

func (c *change) readEntry(key []byte) (keyEntry, error) {
	e := keyEntry{key: key}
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
	c.tx.Bucket(bucketKeys).Put(e.key, store.AddChecksum("key "+string(e.key), value))
	growingBucket(c.tx, bucketKeyTimes).Put(e.timeKey(), nil)
	c.countKey(e.key, 1)
}

func (c *change) forgetKey(timeKey []byte) {
	key := keyOfTimeKey(timeKey)
	// Release 0.5 may have stored the key again without deleting its entry in bucketMoreKeyTimes.
	if e, _ := c.readEntry(key); e.seq == 0 || bytes.Equal(e.timeKey(), timeKey) {
		c.tx.Bucket(bucketKeys).Delete(key)
	}
	for _, name := range keyIndexes {
		if index := c.tx.Bucket(name); index.Exists() {
			index.Delete(timeKey)
		}
	}
	c.countKey(key, -1)
}

func firstKeyExpiry(tx kv.Tx) instant {
	first, more := firstTime(tx, bucketKeyTimes), firstTime(tx, bucketMoreKeyTimes)
	return min(cmp.Or(first, more), cmp.Or(more, first))
}

// lookupKey returns the number of the message that was stored for node with key, or 0. It returns a *KeyError if that
// message's fingerprint differs from sum.
func (c *change) lookupKey(node, scope, key string, sum fingerprint) (seq uint64, err error) {
	e, err := c.readKey(node, scope+key)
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
	reused := &KeyError{Key: key, First: id, Waiting: first.location == inQueue || first.location == inDelayed, Reason: first.letter.reason}
	if e.sum == (fingerprint{}) {
		// The entry has no fingerprint, so compare with the message itself. If the message is gone, treat the Put as
		// a duplicate, as the older release did.
		if r, err := first.decode(); err != nil || r.fingerprint() == sum {
			return e.seq, nil
		}
	}
	return 0, reused
}

// findDuplicate returns the number of the message that an earlier Put with any of these keys has stored, or 0.
func (c *change) findDuplicate(node string, keys putKeys) (seq uint64, err error) {
	seq, err = c.findDuplicateRequest(keys.request)
	if seq > 0 || err != nil || keys.key == "" {
		return seq, err
	}
	seq, err = c.lookupKey(node, keys.scope, keys.otherKey, keys.sum)
	if seq > 0 || err != nil && !errors.As(err, new(*KeyError)) {
		return seq, err
	}
	return c.lookupKey(node, keys.scope, keys.key, keys.sum)
}

func (o *Outbox) hasKey(node string, keys putKeys) (found bool) {
	_ = o.view(func(tx kv.Tx) error { // an unreadable file has no keys
		reader := change{tx: tx}
		for _, key := range []string{keys.key, keys.otherKey} {
			e, _ := reader.readKey(node, key)
			found = found || e.seq > 0 && e.until > o.clock.now()
		}
		return nil
	})
	return found
}

func (c *change) admitKey(node string, keys putKeys) error {
	if keys.key == "" {
		return nil
	}
	size := keyCost(entryKey(node, keys.scope+keys.key))
	return checkShare(fullOfKeys, c.share(keyShare, node), size, c.keysSize, c.o.cfg.maxKeyBytes)
}

func (c *change) rememberKey(id ID, keys putKeys) {
	if keys.key != "" {
		c.writeKey(keyEntry{entryKey(id.Node, keys.scope+keys.key), id.Seq, c.o.clock.now().add(keyRetention), keys.sum})
	}
}

// forgetExpiredKeys stops at an error, which has been logged, and leaves the remaining keys to the next call.
func (o *Outbox) forgetExpiredKeys() {
	const keysPerCommit = 512 // each key may be on a different page, and Puts wait for the commit
	now := o.clock.now()
	hasExpired := func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.keys > 0 && o.keyExpiry <= now
	}
	forget := func(c *change) error {
		expired := keysUntil(c.tx, bucketKeyTimes, now, keysPerCommit)
		expired = append(expired, keysUntil(c.tx, bucketMoreKeyTimes, now, keysPerCommit-len(expired))...)
		if len(expired) == 0 {
			return errNoWork // after damage, the count may be wrong
		}
		for _, k := range expired {
			c.forgetKey(k)
		}
		return nil
	}
	for hasExpired() {
		if o.doOp(o.ctx, &op{extraSize: 1, apply: forget}) != nil {
			return
		}
	}
}

// rekey points the idempotency key of a record to the message seq, if the key still refers to that record. If seq is
// 0, it deletes the key.
func (c *change) rekey(id ID, record []byte, seq uint64) {
	r, _ := decodeRecord(id, record)
	if e, _ := c.readKey(id.Node, r.keyScope()+r.key); e.seq > 0 && e.seq == jobIDOf(id, record).Seq {
		c.forgetKey(e.timeKey())
		if seq > 0 {
			e.seq = seq
			c.writeKey(e)
		}
	}
}
