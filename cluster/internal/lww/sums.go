package lww

import (
	"encoding/binary"
	"hash/fnv"
	"math/bits"
)

const (
	// bucketCount is the number of buckets that replicas compare. Repairing a lost change transfers one bucket, which
	// is 16 KiB in a map of 16 MiB.
	bucketCount = 1024

	// keysPerSum is the approximate number of keys that each number in a summary covers, until there is one number
	// per bucket.
	keysPerSum = 8
)

// bucketOf returns h xor h>>16 modulo 1,024, where h is the 32-bit FNV-1a of the key.
func bucketOf(key []byte) int {
	h := fnv.New32a()
	_, _ = h.Write(key)
	sum := h.Sum32()
	return int((sum ^ sum>>16) % bucketCount)
}

// sums holds the sum of the entry hashes in each bucket. The zero value is empty and allocates no memory.
//
// A summary consists of 2^i 8-byte numbers, up to 1,024. Number j is the sum of the buckets whose index is j modulo
// 2^i. The summary of an empty map is empty.
type sums struct {
	buckets []uint64
	entries int
}

func (s *sums) add(bucket int, hash uint64) {
	if s.buckets == nil {
		s.buckets = make([]uint64, bucketCount)
	}
	s.buckets[bucket] += hash
	s.entries++
}

func (s *sums) remove(bucket int, hash uint64) {
	s.buckets[bucket] -= hash
	s.entries--
}

func (s *sums) fold(count int) []uint64 {
	folded := make([]uint64, count)
	for i, sum := range s.buckets {
		folded[i&(count-1)] += sum
	}
	return folded
}

func (s *sums) summary(perSum int) []byte {
	if s.entries == 0 {
		return nil
	}
	count := min(1<<bits.Len(uint(s.entries/perSum)), bucketCount)
	summary := make([]byte, 0, 8*count)
	for _, sum := range s.fold(count) {
		summary = binary.BigEndian.AppendUint64(summary, sum)
	}
	return summary
}

// differing returns the buckets in which s may differ from summary, or all buckets if summary is empty or malformed.
func (s *sums) differing(summary []byte) bucketSet {
	count := len(summary) / 8
	if len(summary)%8 != 0 || count > bucketCount || bits.OnesCount(uint(count)) != 1 {
		return allBuckets()
	}
	folded := s.fold(count)
	var set bucketSet
	for i := range max(count, 8) {
		if j := i % count; folded[j] == binary.BigEndian.Uint64(summary[8*j:]) {
			continue
		}
		if set == nil {
			set = make(bucketSet, max(count/8, 1))
		}
		set[i/8] |= 1 << (i % 8)
	}
	return set
}

// bucketSet is a bitmap of buckets, lowest bit first. A bitmap with fewer bits than there are buckets repeats, and
// one of length zero is the empty set.
type bucketSet []byte

func allBuckets() bucketSet { return bucketSet{0xff} }

func (s bucketSet) has(bucket int) bool { return len(s) > 0 && s[bucket/8%len(s)]>>(bucket%8)&1 == 1 }

func (s bucketSet) hasEntry(e entry) bool { return s.has(bucketOf(e.Key)) }

func (s bucketSet) divide(count int) (sets []bucketSet) {
	if count == 1 {
		return []bucketSet{s}
	}
	dealt := 0
	for bucket := range bucketCount {
		if !s.has(bucket) {
			continue
		}
		if dealt < count {
			sets = append(sets, make(bucketSet, bucketCount/8))
		}
		sets[dealt%count][bucket/8] |= 1 << (bucket % 8)
		dealt++
	}
	return sets
}
