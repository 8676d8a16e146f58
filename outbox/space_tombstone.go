package outbox

import (
	"encoding/binary"
	"iter"
	"math"
	"time"

	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// bucketTombstones maps the idKey of a tombstone's last message to the tombstone. The bucket exists
// only while there are tombstones.
var bucketTombstones = []byte("leftovers")

// A rangeTombstone hides a range of records that were logically removed from their queue while the disk was full.
//
// bbolt deletes a record by rewriting its neighbors to new pages, which can take several megabytes that a full disk
// does not have. A tombstone is small enough to fit in the pages that the previous commit has freed. Readers skip the
// records that it covers, and reclaim deletes them later.
type rangeTombstone struct {
	node        string
	first, last uint64

	// If reason is set, the messages are dead letters whose records are still in the queue's bucket. Otherwise they
	// have been delivered, removed or dropped.
	reason Reason
	when   time.Time
	text   string
}

const tombstoneSize = 8 + 8 + 1

func (l rangeTombstone) key() []byte { return idKey(ID{l.node, l.last}) }

func (l rangeTombstone) encode() []byte {
	b := store.Append64(make([]byte, store.HeaderSize), l.first, uint64(l.when.UnixMilli()))
	b = append(append(b, byte(l.reason)), l.text...)
	return store.AddChecksum("leftover "+string(l.key()), b)
}

func decodeTombstone(key, value []byte) (rangeTombstone, error) {
	const what = "the record of messages removed while the disk was full"
	b, err := verifyChecksum(what, "leftover "+string(key), value, tombstoneSize)
	if err != nil {
		return rangeTombstone{}, err
	}
	id, ok := parseIDKey(key)
	if !ok {
		return rangeTombstone{}, &DamagedError{what, "its key does not identify a message"}
	}
	return rangeTombstone{
		node: id.Node, first: binary.BigEndian.Uint64(b), last: id.Seq,
		when: time.UnixMilli(int64(binary.BigEndian.Uint64(b[8:]))), reason: Reason(b[16]), text: string(b[tombstoneSize:]),
	}, nil
}

func (l rangeTombstone) letter(s stored) deadLetter {
	return deadLetter{when: l.when, reason: l.reason, text: l.text, value: s.value}
}

func (l rangeTombstone) records(tx kv.Tx) iter.Seq[stored] {
	return func(yield func(stored) bool) {
		for s := range recordsInFile(tx, l.node, store.SeqKey(l.first)) {
			if s.Seq < l.first || s.Seq > l.last || !yield(s) {
				return
			}
		}
	}
}

// tombstones yields the undamaged tombstones in key order, starting with the first that ends at or after from.
func tombstones(tx kv.Tx, from ID) iter.Seq[rangeTombstone] {
	return func(yield func(rangeTombstone) bool) {
		for k, v := range tx.Bucket(bucketTombstones).Pairs(idKey(from)) {
			if l, err := decodeTombstone(k, v); err == nil && !yield(l) {
				return
			}
		}
	}
}

func tombstoneOf(tx kv.Tx, id ID) (rangeTombstone, bool) {
	for l := range tombstones(tx, id) {
		return l, l.node == id.Node && l.first <= id.Seq
	}
	return rangeTombstone{}, false
}

func deadLettersInPlace(tx kv.Tx, from ID) iter.Seq2[ID, deadLetter] {
	return func(yield func(ID, deadLetter) bool) {
		for l := range tombstones(tx, from) {
			if l.reason == 0 {
				continue
			}
			if l.node == from.Node {
				l.first = max(l.first, from.Seq)
			}
			for s := range l.records(tx) {
				if !yield(s.ID, l.letter(s)) {
					return
				}
			}
		}
	}
}

// cover puts id under a tombstone, replacing any existing one. It merges adjacent tombstones with the same reason and
// text, so that a whole queue takes only a few bytes.
func (c *change) cover(id ID, reason Reason, text string) {
	c.uncover(id)
	l := rangeTombstone{node: id.Node, first: id.Seq, last: id.Seq, reason: reason, when: time.Now(), text: text}
	for _, seq := range []uint64{id.Seq - 1, min(id.Seq, math.MaxUint64-1) + 1} {
		if other, ok := tombstoneOf(c.tx, ID{id.Node, seq}); ok && other.reason == reason && other.text == text {
			c.deleteTombstone(other)
			l.first, l.last = min(l.first, other.first), max(l.last, other.last)
		}
	}
	c.writeTombstone(l)
}

func (c *change) uncover(id ID) {
	l, ok := tombstoneOf(c.tx, id)
	if !ok {
		return
	}
	c.deleteTombstone(l)
	before, after := l, l
	before.last, after.first = id.Seq-1, id.Seq+1
	if l.first < id.Seq {
		c.writeTombstone(before)
	}
	if l.last > id.Seq {
		c.writeTombstone(after)
	}
}

func (c *change) writeTombstone(l rangeTombstone) {
	c.tx.EnsureBucket(bucketTombstones).Put(l.key(), l.encode())
	c.tombstones++
}

func (c *change) deleteTombstone(l rangeTombstone) {
	c.tx.Bucket(bucketTombstones).Delete(l.key())
	c.tombstones--
}

// loadTombstones counts the tombstones and their dead letters, and returns each receiver's highest covered sequence
// number. It deletes damaged tombstones, whose records then reappear and are redelivered or dead-lettered.
func (c *change) loadTombstones() (last map[string]uint64) {
	last = make(map[string]uint64)
	var damaged [][]byte
	for k, v := range c.tx.Bucket(bucketTombstones).Pairs(nil) {
		l, err := decodeTombstone(k, v)
		if err != nil {
			c.damaged(err)
			damaged = append(damaged, k)
			continue
		}
		c.tombstones++
		last[l.node] = l.last
	}
	for _, k := range damaged {
		c.tx.Bucket(bucketTombstones).Delete(k)
	}
	for id := range deadLettersInPlace(c.tx, ID{}) {
		c.countDead(id.Node, 1)
	}
	return last
}
