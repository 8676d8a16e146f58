package lww

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math/bits"
)

// Changes, snapshots and differences are a byte for the version, 1, and entries in any order. Numbers are big endian.
//
//	2  K, the length of the key
//	K  the key
//	8  the stamp
//	4  V+1, where V is the length of the value; 0 for a deleted key
//	V  the value
//
// A summary has 2^i numbers of 8 bytes, up to 1,024. Number j is the sum of the hashes of the entries whose bucket is j
// modulo 2^i. An entry's hash is the first 8 bytes of its SHA-256. Its bucket is h xor h>>16 modulo 1,024, where h is
// the 32-bit FNV-1a of the key. The summary of an empty map is empty.
const (
	version   = 1
	entryHead = 2 + 8 + 4
)

var (
	errVersion   = errors.New("it is not a map, or one of a later version")
	errMalformed = errors.New("it is not a map, or is damaged")
)

// entrySize returns the length of an entry, or 0 for the zero write.
func entrySize(key string, w write) int {
	if w.stamp == 0 {
		return 0
	}
	return entryHead + len(key) + len(w.value)
}

func appendEntry(b []byte, key string, w write) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
	b = append(b, key...)
	b = binary.BigEndian.AppendUint64(b, w.stamp)
	if w.deleted {
		return binary.BigEndian.AppendUint32(b, 0)
	}
	b = binary.BigEndian.AppendUint32(b, uint32(len(w.value)+1))
	return append(b, w.value...)
}

func entryHash(key string, w write) uint64 {
	sum := sha256.Sum256(appendEntry(make([]byte, 0, 256), key, w))
	return binary.BigEndian.Uint64(sum[:])
}

// rawEntry is an entry within its encoding.
type rawEntry struct {
	key, value []byte
	stamp      uint64
	deleted    bool
}

// cutEntry splits b behind its first entry, and reports false if that is malformed.
func cutEntry(b []byte) (e rawEntry, rest []byte, ok bool) {
	if len(b) < entryHead {
		return e, nil, false
	}
	keySize := int(binary.BigEndian.Uint16(b))
	if keySize > MaxKey || len(b) < entryHead+keySize {
		return e, nil, false
	}
	e.key, b = b[2:2+keySize], b[2+keySize:]
	e.stamp = binary.BigEndian.Uint64(b)
	length := uint64(binary.BigEndian.Uint32(b[8:]))
	e.deleted, b = length == 0, b[12:]
	valueSize := max(length, 1) - 1
	if e.stamp == 0 || e.stamp > maxStamp || valueSize > uint64(len(b)) {
		return e, nil, false
	}
	e.value = b[:valueSize]
	return e, b[valueSize:], true
}

// checkEntries returns the entries in b, if all are well formed.
func checkEntries(b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, nil
	}
	if b[0] != version {
		return nil, errVersion
	}
	for rest, ok := b[1:], true; len(rest) > 0; {
		if _, rest, ok = cutEntry(rest); !ok {
			return nil, errMalformed
		}
	}
	return b[1:], nil
}

// Snapshot returns all entries.
func (m *Map) Snapshot() []byte { return m.Diff(nil) }

// keysPerSum is about the number of keys that a number of a summary stands for, until there is one for each bucket.
const keysPerSum = 8

// Summary returns what Diff needs to know of this replica. Equal replicas have equal summaries.
func (m *Map) Summary() []byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.keys == 0 {
		return nil
	}
	count := min(1<<bits.Len(uint(m.keys/keysPerSum)), bucketCount)
	summary := make([]byte, 0, 8*count)
	for _, sum := range m.sums(count) {
		summary = binary.BigEndian.AppendUint64(summary, sum)
	}
	return summary
}

// sums folds the sums of the buckets into count numbers. m.mu is held.
func (m *Map) sums(count int) []uint64 {
	sums := make([]uint64, count)
	for i := range m.buckets {
		sums[i%count] += m.buckets[i].sum
	}
	return sums
}

// Diff returns the entries that the replica with that summary may lack. For a malformed summary these are all.
func (m *Map) Diff(summary []byte) []byte {
	count := len(summary) / 8
	if len(summary)%8 != 0 || count > bucketCount || bits.OnesCount(uint(count)) != 1 {
		summary, count = nil, 1
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	sums := m.sums(count)
	var diff []byte
	if summary == nil {
		diff = make([]byte, 0, 1+m.size)
	}
	diff = append(diff, version)
	for i := range m.buckets {
		if j := i % count; summary != nil && sums[j] == binary.BigEndian.Uint64(summary[8*j:]) {
			continue
		}
		for key, e := range m.buckets[i].entries {
			diff = appendEntry(diff, key, e.write)
		}
	}
	if len(diff) == 1 {
		return nil
	}
	return diff
}
