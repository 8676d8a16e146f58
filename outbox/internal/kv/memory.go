package kv

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/parley-mesh/parley/internal/storage/memkv"
)

// In memory, all buckets share one flat map. Raft logs and snapshots store its keys, so this layout is permanent:
//
//	path 0 key   → value              a pair in the bucket with that path
//	path 0 name  → sequence:uvarint   the marker of a nested bucket, which exists as long as that bucket does
//
// The path of the root is empty. The path of any other bucket is its parent's path, followed by
// name-length:uvarint name. Names are not empty, so a length of zero terminates the path.
const endOfPath = 0

type memoryTx struct {
	contents   *memkv.Map
	changes    memkv.WriteSet
	isWritable bool
	iterations int // number of iterations in progress on contents
	scratch    []byte
}

func (tx *memoryTx) begin() Tx { return Tx{memory: &memoryBucket{tx: tx}} }

func (tx *memoryTx) writable() *memkv.Map {
	if !tx.isWritable {
		panic("write in a read-only transaction")
	}
	if tx.iterations > 0 {
		tx.contents, tx.iterations = tx.contents.Clone(), 0
	}
	return tx.contents
}

func (tx *memoryTx) put(key, value []byte) {
	tx.writable().Put(key, value)
	tx.changes.Put(key, value)
}

func (tx *memoryTx) delete(key []byte) {
	if tx.contents.Get(key) != nil {
		tx.writable().Delete(key)
		tx.changes.Delete(key)
	}
}

func (tx *memoryTx) scan(prefix, first []byte, yield func(key, value []byte) bool) {
	contents := tx.contents
	tx.iterations++
	for key, value := range contents.From(first) {
		if !bytes.HasPrefix(key, prefix) || !yield(key, value) {
			break
		}
	}
	if tx.contents == contents {
		tx.iterations--
	}
}

type memoryBucket struct {
	tx       *memoryTx
	path     []byte
	marker   []byte                   // the flat key of the bucket's marker
	children map[string]*memoryBucket // caches lookups; a nil value means that the bucket does not exist
}

// flatKey returns the flat map's key for key. The result is valid until the next call in this transaction.
func (b *memoryBucket) flatKey(key []byte) []byte {
	prefix := append(append(b.tx.scratch[:0], b.path...), endOfPath)
	b.tx.scratch = append(prefix, key...)
	return b.tx.scratch
}

func (b *memoryBucket) get(key []byte) []byte { return b.tx.contents.Get(b.flatKey(key)) }
func (b *memoryBucket) put(key, value []byte) { b.tx.put(b.flatKey(key), value) }
func (b *memoryBucket) delete(key []byte)     { b.tx.delete(b.flatKey(key)) }

func (b *memoryBucket) each(first []byte, yield func(key, value []byte) bool) {
	start, prefixSize := bytes.Clone(b.flatKey(first)), len(b.path)+1
	b.tx.scan(start[:prefixSize], start, func(key, value []byte) bool { return yield(key[prefixSize:], value) })
}

func (b *memoryBucket) keyBefore(limit []byte) []byte {
	previous := b.tx.contents.KeyBefore(b.flatKey(limit))
	if key, ok := bytes.CutPrefix(previous, b.flatKey(nil)); ok {
		return key
	}
	return nil
}

func (b *memoryBucket) sequence() uint64 {
	n, _ := binary.Uvarint(b.tx.contents.Get(b.marker))
	return n
}

func (b *memoryBucket) setSequence(n uint64) { b.tx.put(b.marker, binary.AppendUvarint(nil, n)) }

func (b *memoryBucket) child(name []byte) *memoryBucket {
	child, isCached := b.children[string(name)]
	if isCached {
		return child
	}
	if b.get(name) != nil {
		child = b.newChild(name)
	}
	if b.children == nil {
		b.children = make(map[string]*memoryBucket)
	}
	b.children[string(name)] = child
	return child
}

func (b *memoryBucket) newChild(name []byte) *memoryBucket {
	length := binary.AppendUvarint(nil, uint64(len(name)))
	return &memoryBucket{tx: b.tx, path: slices.Concat(b.path, length, name), marker: bytes.Clone(b.flatKey(name))}
}

func (b *memoryBucket) ensureChild(name []byte) *memoryBucket {
	child := b.child(name)
	if child == nil {
		child = b.newChild(name)
		child.setSequence(0)
		b.children[string(name)] = child
	}
	return child
}

func (b *memoryBucket) deleteChild(name []byte) {
	child := b.child(name)
	b.tx.scan(child.path, child.path, func(key, _ []byte) bool {
		b.tx.delete(key)
		return true
	})
	b.tx.delete(child.marker)
	b.children[string(name)] = nil
}
