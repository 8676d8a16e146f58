package lww

import (
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"
)

// generations has the sums of an Aged by ranges of stamps. No two replicas expire a key at the same moment, so a summary
// of the unexpired keys would always differ. This one changes only when a whole generation has expired, and replicas
// compare only the generations that both still have.
//
// A summary is empty, or:
//
//	1  shift
//	8  first
//
// and for each generation that has entries, in order:
//
//	8  its number
//	2  S
//	S  the summary of its sums
type generations struct {
	shift byte            // an entry's generation is its stamp >> shift
	first uint64          // earlier ones are dropped
	sums  map[uint64]sums // of those that have entries
}

const (
	// minShift makes a generation last 34 s, which is long beside usual skew and latency.
	minShift = 25

	// maxCompared bounds the generations that Diff compares. A replica has up to 17, and as many in the future.
	maxCompared = 64
)

// shiftFor divides an age into 8 to 16 generations.
func shiftFor(age uint64) byte { return byte(max(bits.Len64(age)-4, minShift)) }

func newGenerations(shift byte) generations {
	return generations{shift: shift, sums: make(map[uint64]sums)}
}

func (g *generations) of(e entry) uint64 { return e.Stamp >> g.shift }

func (g *generations) hasDropped(e entry) bool { return g.of(e) < g.first }

// nextDrop returns the horizon at which the first generation goes.
func (g *generations) nextDrop() uint64 { return (g.first + 1) << g.shift }

func (g *generations) add(e entry) {
	s := g.sums[g.of(e)]
	s.add(bucketOf(e.Key), entryHash(e))
	g.sums[g.of(e)] = s
}

func (g *generations) remove(e entry) {
	s := g.sums[g.of(e)]
	s.remove(bucketOf(e.Key), entryHash(e))
	g.sums[g.of(e)] = s
	if s.entries == 0 {
		delete(g.sums, g.of(e))
	}
}

// dropBefore drops the generations before that of a horizon, and reports whether they had entries.
func (g *generations) dropBefore(horizon uint64) bool {
	g.first = horizon >> g.shift
	count := len(g.sums)
	maps.DeleteFunc(g.sums, func(number uint64, _ sums) bool { return number < g.first })
	return len(g.sums) < count
}

func (g generations) clone() generations {
	g.sums = maps.Clone(g.sums)
	for number, s := range g.sums {
		g.sums[number] = sums{slices.Clone(s.buckets), s.entries}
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
	perSum := max(keysPerSum, 2*entries/bucketCount) // up to about bucketCount numbers in all
	b := binary.BigEndian.AppendUint64([]byte{g.shift}, g.first)
	for _, number := range slices.Sorted(maps.Keys(g.sums)) {
		s := g.sums[number]
		summary := s.summary(perSum)
		b = binary.BigEndian.AppendUint64(b, number)
		b = binary.BigEndian.AppendUint16(b, uint16(len(summary)))
		b = append(b, summary...)
	}
	return b
}

// parseGenerations returns the generations of a summary without their sums, and the summary of each. What is malformed
// counts as absent.
func parseGenerations(b []byte) (g generations, summaries map[uint64][]byte) {
	if len(b) < 1+8 || b[0] < minShift || b[0] >= 64 {
		return g, nil
	}
	g = newGenerations(b[0])
	g.first, b = binary.BigEndian.Uint64(b[1:]), b[1+8:]
	summaries = make(map[uint64][]byte)
	for len(b) >= 8+2 && len(summaries) < maxCompared {
		end := min(8+2+int(binary.BigEndian.Uint16(b[8:])), len(b))
		summaries[binary.BigEndian.Uint64(b)] = b[8+2 : end]
		b = b[end:]
	}
	return g, summaries
}

// lackedBy returns a test for the entries that the replica with a summary may lack. g has the sums of v.
func (g generations) lackedBy(summary []byte, v view) func(entry) bool {
	theirs, summaries := parseGenerations(summary)
	if len(summaries) > 0 && theirs.shift != g.shift { // it has another maximum age
		g = newGenerations(theirs.shift)
		for e := range v.table.From(nil) {
			if summaries[g.of(e)] != nil {
				g.add(e)
			}
		}
	}
	differing := make(map[uint64]bucketSet)
	for number, summary := range summaries {
		s := g.sums[number]
		differing[number] = s.differing(summary)
	}
	return func(e entry) bool {
		buckets, compared := differing[theirs.of(e)]
		return !theirs.hasDropped(e) && (!compared || buckets.hasEntry(e))
	}
}
