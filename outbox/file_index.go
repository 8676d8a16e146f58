package outbox

import (
	"bytes"
	"encoding/binary"
	"log/slog"
	"slices"

	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// idKey returns the key of a message in a bucket that is shared by all receivers.
func idKey(id ID) []byte {
	return appendIDKey(make([]byte, 0, len(id.Node)+9), id)
}

func appendIDKey(b []byte, id ID) []byte {
	return binary.BigEndian.AppendUint64(append(append(b, id.Node...), 0), id.Seq)
}

func parseIDKey(k []byte) (ID, bool) {
	if len(k) < 10 || k[len(k)-9] != 0 {
		return ID{}, false
	}
	return ID{Node: string(k[:len(k)-9]), Seq: binary.BigEndian.Uint64(k[len(k)-8:])}, true
}

func nodeOfKey(k []byte) []byte { return k[:max(len(k)-9, 0)] }

// timeKey returns an index key that identifies a message and sorts by time.
func timeKey(at instant, id ID) []byte {
	return appendIDKey(binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(id.Node)+9), uint64(at)), id)
}

func parseTimeKey(k []byte) (at instant, id ID, ok bool) {
	if len(k) < 8 {
		return 0, ID{}, false
	}
	id, ok = parseIDKey(k[8:])
	return instant(binary.BigEndian.Uint64(k)), id, ok
}

func growingBucket(tx kv.Tx, name []byte) kv.Bucket {
	b := tx.EnsureBucket(name)
	b.ExpectAppends()
	return b
}

func firstKey(b kv.Bucket, from []byte) []byte {
	for k := range b.Pairs(from) {
		return k
	}
	return nil
}

// firstTime returns the earliest time in an index of timeKeys, or 0.
func firstTime(tx kv.Tx, name []byte) instant {
	at, _, _ := parseTimeKey(firstKey(tx.Bucket(name), nil))
	return at
}

func keysUntil(tx kv.Tx, name []byte, last instant, limit int) (keys [][]byte) {
	for k := range tx.Bucket(name).Pairs(nil) {
		if at, _, _ := parseTimeKey(k); at > last || len(keys) == limit {
			break
		}
		keys = append(keys, k)
	}
	return keys
}

// verifyIndex rebuilds an index, a bucket of keys without values, if its keys differ from the expected ones. wanted
// must call add for each expected key, in any order. The result is the number of keys that the index had.
func (c *change) verifyIndex(name []byte, wanted func(add func(key []byte))) (had uint64) {
	var sum uint64
	for k := range c.tx.Bucket(name).Pairs(nil) {
		sum += uint64(store.Checksum("", k))
		had++
	}
	wanted(func(k []byte) { sum -= uint64(store.Checksum("", k)) })
	if sum == 0 {
		return had
	}

	var keys [][]byte
	wanted(func(k []byte) { keys = append(keys, k) })
	slices.SortFunc(keys, bytes.Compare) // bbolt takes quadratic time for many unsorted inserts in one transaction
	if c.tx.Bucket(name).Exists() {
		c.tx.DeleteBucket(name)
	}
	index := growingBucket(c.tx, name)
	for _, k := range keys {
		index.Put(k, nil)
	}
	c.log(c.o.log.Warn, "rebuilt an index that did not match its records", slog.String("index", string(name)))
	return had
}
