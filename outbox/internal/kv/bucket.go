// Package kv provides the transactions and buckets of an outbox, backed by either a bbolt file or replicated memory.
//
// Tx and Bucket are concrete types, because an interface would move every key and loop body to the heap. A write that
// fails aborts its transaction through store.Must.
package kv

import (
	"iter"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Tx is a transaction. It is not safe for concurrent use, and the slices that it returns are valid until it finishes.
type Tx struct {
	file   *bbolt.Tx
	memory *memoryBucket // the root
}

func FileTx(tx *bbolt.Tx) Tx { return Tx{file: tx} }

func (tx Tx) root() Bucket { return Bucket{memory: tx.memory} }

func (tx Tx) Bucket(name []byte) Bucket {
	if tx.file != nil {
		return Bucket{file: tx.file.Bucket(name)}
	}
	return tx.root().Bucket(name)
}

func (tx Tx) EnsureBucket(name []byte) Bucket {
	if tx.file != nil {
		return Bucket{file: store.EnsureBucket(tx.file, name)}
	}
	return tx.root().EnsureBucket(name)
}

func (tx Tx) DeleteBucket(name []byte) {
	if tx.file != nil {
		store.Must(tx.file.DeleteBucket(name))
		return
	}
	tx.root().DeleteBucket(name)
}

// CheckOwner requires a tx that is backed by a file.
func (tx Tx) CheckOwner(name string, damaged func(error)) error {
	return store.CheckOwner(tx.file.Bucket(store.MetaBucket), name, damaged)
}

// FileSize returns the size of the file up to the last page that was ever used, or 0 if there is no file.
func (tx Tx) FileSize() int64 {
	if tx.file != nil {
		return tx.file.Size()
	}
	return 0
}

// WriteSetSize returns the number of bytes that a commit would append to the journal, or 0 if there is no journal.
func (tx Tx) WriteSetSize() int {
	if tx.file != nil {
		return 0
	}
	return len(tx.memory.tx.changes)
}

// Bucket is an ordered map that holds either values or nested buckets. Keys and names must not be empty.
// A Bucket that does not exist reads as empty, and must not be written.
type Bucket struct {
	file   *bbolt.Bucket
	memory *memoryBucket
}

func (b Bucket) Exists() bool { return b != Bucket{} }

func (b Bucket) Bucket(name []byte) Bucket {
	switch {
	case b.file != nil:
		return Bucket{file: b.file.Bucket(name)}
	case b.memory != nil:
		return Bucket{memory: b.memory.child(name)}
	}
	return Bucket{}
}

func (b Bucket) EnsureBucket(name []byte) Bucket {
	if b.file != nil {
		return Bucket{file: store.EnsureBucket(b.file, name)}
	}
	return Bucket{memory: b.memory.ensureChild(name)}
}

func (b Bucket) DeleteBucket(name []byte) {
	if b.file != nil {
		store.Must(b.file.DeleteBucket(name))
		return
	}
	b.memory.deleteChild(name)
}

// Get returns the value of key, or nil if there is none. An empty value may also be returned as nil.
func (b Bucket) Get(key []byte) []byte {
	if b.memory != nil {
		return b.memory.get(key)
	}
	return store.Lookup(b.file, key)
}

// Put stores value, which must not change until the transaction finishes.
func (b Bucket) Put(key, value []byte) {
	if b.file != nil {
		store.Must(b.file.Put(key, value))
		return
	}
	b.memory.put(key, value)
}

func (b Bucket) Delete(key []byte) {
	if b.file != nil {
		store.Must(b.file.Delete(key))
		return
	}
	b.memory.delete(key)
}

// Pairs yields the keys and values in order, starting at first. The loop may write to other buckets, but not to b.
// The value of a nested bucket is unspecified.
func (b Bucket) Pairs(first []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) { b.each(first, yield) }
}

// each is separate so that Pairs can be inlined, which keeps the caller's loop body on the stack.
func (b Bucket) each(first []byte, yield func(key, value []byte) bool) {
	if b.memory != nil {
		b.memory.each(first, yield)
		return
	}
	store.Pairs(b.file, first)(yield)
}

func (b Bucket) First() (key, value []byte) {
	for key, value := range b.Pairs(nil) {
		return key, value
	}
	return nil, nil
}

func (b Bucket) KeyBefore(limit []byte) []byte {
	if b.memory != nil {
		return b.memory.keyBefore(limit)
	}
	if first, _ := b.First(); first == nil { // Cursor.Last never returns once a transaction has emptied all pages
		return nil
	}
	cursor := b.file.Cursor()
	key, _ := cursor.Seek(limit)
	if key != nil {
		key, _ = cursor.Prev()
	} else {
		key, _ = cursor.Last()
	}
	return key
}

// Sequence returns a number that is stored with the bucket, and is initially 0.
func (b Bucket) Sequence() uint64 {
	switch {
	case b.file != nil:
		return b.file.Sequence()
	case b.memory != nil:
		return b.memory.sequence()
	}
	return 0
}

func (b Bucket) SetSequence(n uint64) {
	if b.file != nil {
		store.Must(b.file.SetSequence(n))
		return
	}
	b.memory.setSequence(n)
}

func (b Bucket) NextSequence() uint64 {
	next := b.Sequence() + 1
	b.SetSequence(next)
	return next
}

// ExpectAppends saves disk space if this transaction adds keys mostly in ascending order.
func (b Bucket) ExpectAppends() {
	if b.file != nil {
		b.file.FillPercent = 0.9
	}
}
