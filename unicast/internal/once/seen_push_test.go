package once

import (
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// ringSize is the distance between two sequence numbers that share a bit of a window.
const ringSize = windowWords * 64

// distances lists gaps between sequence numbers, near the sizes of a word, a page, the window and the ring.
var distances = []uint64{1, 0, 2, 63, 64, 65, pageWords * 64, seenWindow / 2, seenWindow - 1, seenWindow, ringSize - 64, ringSize - 1, ringSize, ringSize + 64, 3 * ringSize}

// pushModel records all pushes in one space of sequence numbers.
type pushModel struct {
	from        string
	instance    uint64
	top         uint64
	arrived     map[uint64]bool
	arrivedLate map[uint64]bool // certainly behind the window
}

func TestPushIsDroppedOnlyIfItIsADuplicate(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		var s Seen
		// All of these share a shard, or differ in only one part of the key.
		senders := []*pushModel{
			{from: "a", instance: 1, top: PushSeq + 4*ringSize},
			{from: "b", instance: 1, top: PushSeq + 4*ringSize},
			{from: "a", instance: 65, top: PushSeq + 4*ringSize},
			{from: "a", instance: 1, top: 4 * ringSize},
		}
		for _, m := range senders {
			m.arrived, m.arrivedLate = map[uint64]bool{m.top: true}, make(map[uint64]bool)
			if !s.First(m.from, wirefmt.NewID(m.instance, m.top)) {
				t.Fatalf("got a duplicate for the first push of %+v, want a new push", m)
			}
		}
		for range 100 {
			m := senders[rapid.IntRange(0, len(senders)-1).Draw(t, "sender")]
			distance := rapid.SampledFrom(distances).Draw(t, "distance")
			seq := m.top - distance
			if rapid.IntRange(0, 2).Draw(t, "direction") == 0 {
				seq = m.top + distance
			}
			m.top = max(m.top, seq)
			got := s.First(m.from, wirefmt.NewID(m.instance, seq))
			isRemembered := m.arrived[seq] && m.top-seq < seenWindow || m.arrivedLate[seq]
			if got && isRemembered || !got && !m.arrived[seq] {
				t.Fatalf("push %d after %d: got new = %v, want %v", seq, m.top, got, !got)
			}
			m.arrived[seq], m.arrivedLate[seq] = true, m.top-seq >= ringSize
		}
	})
}

func TestFullWindowRemembersEveryPush(t *testing.T) {
	var s Seen
	const count = 3*seenWindow + 1
	for seq := range uint64(count) {
		if !s.First("x", wirefmt.NewID(1, seq)) {
			t.Fatalf("push %d: got a duplicate, want a new push", seq)
		}
	}
	for seq := uint64(count - seenWindow); seq < count; seq++ {
		if s.First("x", wirefmt.NewID(1, seq)) {
			t.Fatalf("push %d: got a new push, want a duplicate", seq)
		}
	}
}
