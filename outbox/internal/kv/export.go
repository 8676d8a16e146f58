package kv

import (
	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Export returns a copy of a file's contents in the layout that Replicated uses.
func Export(tx *bbolt.Tx) *memkv.Map {
	target := &memoryTx{contents: memkv.New(), isWritable: true}
	copyBucket(target.begin().memory, tx.Cursor().Bucket())
	return target.contents
}

func copyBucket(to *memoryBucket, from *bbolt.Bucket) {
	for key, value := range store.Pairs(from, nil) {
		if value != nil || from.Bucket(key) == nil {
			to.tx.contents.Put(to.flatKey(key), value) // bypass the write set, which would double the memory
			continue
		}
		child := to.ensureChild(key)
		child.setSequence(from.Bucket(key).Sequence())
		copyBucket(child, from.Bucket(key))
	}
}
