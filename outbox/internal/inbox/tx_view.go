package inbox

import (
	"bytes"
	"cmp"
	"strings"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

const (
	maxUndoBytes = 64 << 20 // limit on the overwritten values that one View keeps
	chunkPairs   = 16384    // limit on the pairs that Range reads in one bbolt transaction
	chunkBytes   = 1 << 20
)

func (b *Inbox) View(fn func(*Tx) error) error {
	if !b.beginCall() {
		return store.ErrClosed
	}
	defer b.calls.Done()

	v := &view{store: b.store, undo: newLayer()}
	b.committing.Lock()
	b.views.Store(v, nil)
	b.committing.Unlock()
	defer b.views.Delete(v)

	tx := &Tx{base: v, readOnly: true}
	defer func() { tx.done = true }()
	if err := fn(tx); err != nil {
		return err
	}
	return tx.err
}

// A view reads committed data. It holds no bbolt transaction while application code runs, because bbolt cannot grow
// its file while one is open, so a slow reader would block all writes.
//
// A view that is registered in Inbox.views is a snapshot. Before each commit, the writer saves the values that it
// replaces in undo. A reader checks the file first and undo second, so a concurrent commit cannot go unnoticed.
type view struct {
	store *store.Store

	mu   sync.Mutex
	undo *layer
	err  error // set if undo is incomplete
}

func (v *view) preserve(l *layer) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for bucket, pairs := range l.buckets {
		for key := range pairs {
			if _, saved := v.undo.buckets[bucket][key]; saved || v.err != nil {
				continue
			}
			var old []byte
			old, v.err = readCommitted(v.store, bucket, []byte(key))
			v.undo.put(bucket, key, old)
			if v.undo.bytes > maxUndoBytes {
				v.err = &codec.LimitError{What: "data overwritten during a View", Size: v.undo.bytes, Limit: maxUndoBytes}
				v.undo = newLayer()
			}
		}
	}
}

func (v *view) get(bucket string, key []byte) ([]byte, error) {
	value, err := readCommitted(v.store, bucket, key)
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.err != nil {
		return nil, v.err
	}
	if old, saved := v.undo.buckets[bucket][string(key)]; saved {
		return bytes.Clone(old), nil
	}
	return value, err
}

func bucketOf(tx *bbolt.Tx, name string) *bbolt.Bucket {
	if name == watermarkBucket {
		return tx.Bucket(bucketWatermarks)
	}
	return tx.Bucket(bucketUser).Bucket([]byte(name))
}

func readCommitted(s *store.Store, bucket string, key []byte) (value []byte, err error) {
	err = s.View(func(tx *bbolt.Tx) error {
		value = bytes.Clone(store.Lookup(bucketOf(tx, bucket), key))
		return nil
	})
	return value, err
}

// A chunk holds the pairs with a given prefix whose keys are in the range [first, next). A nil value is a deletion.
type chunk struct {
	bucket, prefix string
	first, next    string // next is "" in the last chunk
	pairs          map[string][]byte
}

func (v *view) fill(c *chunk, limit int) error {
	err := v.store.View(func(tx *bbolt.Tx) error {
		size := 0
		for k, value := range store.Pairs(bucketOf(tx, c.bucket), []byte(c.first)) {
			key := string(k)
			if !strings.HasPrefix(key, c.prefix) {
				break
			}
			if len(c.pairs) == limit || size > chunkBytes {
				c.next = key
				break
			}
			c.pairs[key] = append([]byte{}, value...)
			size += len(k) + len(value)
		}
		return nil
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	c.overlay(v.undo.buckets[c.bucket])
	return cmp.Or(err, v.err)
}

func (c *chunk) overlay(writes map[string][]byte) {
	for k, value := range writes {
		if strings.HasPrefix(k, c.prefix) && k >= c.first && (c.next == "" || k < c.next) {
			c.pairs[k] = value
		}
	}
}
