// Package memkv provides an ordered key-value map with constant-time copies, and an encoding of changes to it.
//
// It holds the contents of a replicated outbox. Package outbox produces write sets, and every server applies them to its
// own Map without interpreting the records.
package memkv

import (
	"bytes"
	"iter"

	"github.com/google/btree"
)

// pair stores a key and its value in one slice: the key up to the length, and the value up to the capacity. That halves
// the overhead, which matters with millions of pairs.
type pair []byte

func (p pair) key() []byte   { return p[:len(p):len(p)] }
func (p pair) value() []byte { return p[len(p):cap(p)] }
func (p pair) size() int64   { return int64(cap(p)) + putOverhead }

// Map is an ordered map of byte strings. The slices that it returns stay valid forever, and must not be modified.
//
// Reads may run concurrently with each other and with one Clone. A write must not overlap any other call on the same Map.
type Map struct {
	tree *btree.BTreeG[pair]
	size int64
}

func New() *Map {
	const degree = 16
	return &Map{tree: btree.NewG(degree, func(a, b pair) bool { return bytes.Compare(a, b) < 0 })}
}

// Clone returns an independent copy in constant time.
func (m *Map) Clone() *Map { return &Map{m.tree.Clone(), m.size} }

// Size returns the approximate length of a WriteSet that puts every pair.
func (m *Map) Size() int64 { return m.size }

// Get returns the value of key. It returns nil only if the key does not exist.
func (m *Map) Get(key []byte) []byte {
	p, _ := m.tree.Get(key)
	return p.value()
}

func (m *Map) Put(key, value []byte) {
	p := make(pair, len(key), len(key)+len(value))
	copy(p, key)
	copy(p.value(), value)
	if old, ok := m.tree.ReplaceOrInsert(p); ok {
		m.size -= old.size()
	}
	m.size += p.size()
}

func (m *Map) Delete(key []byte) {
	if old, ok := m.tree.Delete(key); ok {
		m.size -= old.size()
	}
}

// From yields the pairs whose keys are not less than first, in order. The Map must not change during the iteration.
func (m *Map) From(first []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		m.tree.AscendGreaterOrEqual(first, func(p pair) bool { return yield(p.key(), p.value()) })
	}
}

func (m *Map) KeyBefore(limit []byte) (key []byte) {
	m.tree.DescendLessOrEqual(limit, func(p pair) bool {
		if bytes.Equal(p, limit) {
			return true
		}
		key = p.key()
		return false
	})
	return key
}
