package lww

import (
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"
)

// generations holds the hash sums of an Aged map, grouped into ranges of expiry times called generations. No two
// replicas expire a key at exactly the same moment, so their summaries of the unexpired keys would always differ.
// Expired keys therefore stay in the summary until their whole generation has expired, and replicas compare only the
// generations that both still have.
//
// A summary is either empty, or has these fields, with sizes in bytes:
//
//	8  the mark
//
// followed by these for each non-empty generation, in order:
//
//	8  the generation
//	2  S
//	S  the summary of its sums
type generations struct {
	dropped uint64              // generations that end at or before this time have been dropped
	sums    map[generation]sums // only non-empty generations
}

// generation is a range of stamps, identified by its midpoint. Its length is a power of two that divides its start,
// so the midpoint's lowest set bit equals half the length.
type generation uint64

const (
	// minGeneration is about 34 s, which is much longer than typical clock skew and latency.
	minGeneration = 1 << 25

	// maxCompared limits the generations that Diff compares. For each of the 26 lengths, a replica has up to 17
	// current generations, and as many future ones.
	maxCompared = 1024
)

// generationOf divides an entry's TTL into 8 to 16 generations, and returns the one in which the entry expires.
func generationOf(e entry) generation {
	length := max(uint64(1)<<bits.Len64(e.TTL/16), minGeneration)
	return generation(roundDown(e.Stamp, length) + length/2)
}

func (g generation) length() uint64 { return 2 << bits.TrailingZeros64(uint64(g)) }

func (g generation) end() uint64 { return uint64(g) + g.length()/2 }

func roundDown(stamp, powerOfTwo uint64) uint64 { return stamp &^ (powerOfTwo - 1) }

func newGenerations() generations { return generations{sums: make(map[generation]sums)} }

func (g *generations) hasDropped(e entry) bool { return generationOf(e).end() <= g.dropped }

// nextDrop returns the earliest time at which another generation can end.
func (g *generations) nextDrop() uint64 { return g.dropped + minGeneration }

// mark returns the time up to which generations have been dropped, for the summary. It is rounded down to the length
// of the shortest generation, so that the summary rarely changes.
func (g *generations) mark() (mark uint64) {
	for gen := range g.sums {
		mark = max(mark, roundDown(g.dropped, gen.length()))
	}
	return mark
}

func (g *generations) add(e entry) {
	s := g.sums[generationOf(e)]
	s.add(bucketOf(e.Key), entryHash(e))
	g.sums[generationOf(e)] = s
}

func (g *generations) remove(e entry) {
	s := g.sums[generationOf(e)]
	s.remove(bucketOf(e.Key), entryHash(e))
	g.sums[generationOf(e)] = s
	if s.entries == 0 {
		delete(g.sums, generationOf(e))
	}
}

func (g *generations) dropBefore(horizon uint64) bool {
	g.dropped = roundDown(horizon, minGeneration)
	count := len(g.sums)
	maps.DeleteFunc(g.sums, func(gen generation, _ sums) bool { return gen.end() <= g.dropped })
	return len(g.sums) < count
}

func (g generations) clone() generations {
	g.sums = maps.Clone(g.sums)
	for gen, s := range g.sums {
		g.sums[gen] = sums{slices.Clone(s.buckets), s.entries}
	}
	return g
}

func (g *generations) summary() []byte {
	entries := 0
	for _, s := range g.sums {
		entries += s.entries
	}
	if entries == 0 {
		return nil
	}
	perSum := max(keysPerSum, 2*entries/bucketCount) // limits the summary to about bucketCount sums
	b := binary.BigEndian.AppendUint64(nil, g.mark())
	for _, gen := range slices.Sorted(maps.Keys(g.sums)) {
		s := g.sums[gen]
		summary := s.summary(perSum)
		b = binary.BigEndian.AppendUint64(b, uint64(gen))
		b = binary.BigEndian.AppendUint16(b, uint16(len(summary)))
		b = append(b, summary...)
	}
	return b
}

// parseGenerations returns a summary's mark, and the summary of each generation. Malformed parts are treated as
// absent.
func parseGenerations(b []byte) (mark uint64, summaries map[generation][]byte) {
	if len(b) < 8 || binary.BigEndian.Uint64(b)%minGeneration != 0 {
		return 0, nil
	}
	mark, b = binary.BigEndian.Uint64(b), b[8:]
	summaries = make(map[generation][]byte)
	for len(b) >= 8+2 && len(summaries) < maxCompared {
		end := min(8+2+int(binary.BigEndian.Uint16(b[8:])), len(b))
		summaries[generation(binary.BigEndian.Uint64(b))] = b[8+2 : end]
		b = b[end:]
	}
	return mark, summaries
}

// lackedBy returns a predicate that selects the entries that a replica with the given summary may lack.
func (g *generations) lackedBy(summary []byte) func(entry) bool {
	mark, summaries := parseGenerations(summary)
	differing := make(map[generation]bucketSet)
	for gen, s := range g.sums {
		// Skip the generations that the requester has dropped, because it would ignore their entries.
		if gen.end() > mark {
			differing[gen] = s.differing(summaries[gen])
		}
	}
	return func(e entry) bool { return differing[generationOf(e)].hasEntry(e) }
}
