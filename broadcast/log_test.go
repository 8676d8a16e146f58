package broadcast

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// sharedBytes backs the payloads whose content does not matter.
var sharedBytes = make([]byte, 4<<20)

// payloadCharged returns a payload that counts as size bytes in a log.
func payloadCharged(size int) []byte { return sharedBytes[:size-entryOverhead] }

func newLogEntry(payload []byte, sealed bool, born time.Time) *logEntry {
	e := &logEntry{payload: payload, envelope: payload, born: born}
	if sealed {
		e.seal, e.envelope, _ = wirefmt.ParseSealed(payload)
	}
	return e
}

func TestLogKeepsTheNeededEntriesWithinItsLimits(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		now := time.Unix(1e9, 0)
		first := rapid.Uint64Range(0, 100).Draw(t, "first")
		log := messageLog{first: first}
		var want []*logEntry
		size := func(entries []*logEntry) (bytes int) {
			for _, e := range entries {
				bytes += len(e.payload) + entryOverhead
			}
			return bytes
		}
		t.Repeat(map[string]func(*rapid.T){
			"add": func(t *rapid.T) {
				for _, size := range rapid.SliceOfN(rapid.SampledFrom([]int{4 << 20, 2 << 20, 200}), 1, 3).Draw(t, "sizes") {
					e := newLogEntry(payloadCharged(size), false, now)
					log.add(*e, now)
					want = append(want, e)
				}
			},
			"wait": func(*rapid.T) { now = now.Add(time.Minute) },
			"trim": func(t *rapid.T) {
				acknowledged := rapid.IntRange(0, len(want)).Draw(t, "acknowledged")
				log.trim(first+uint64(acknowledged), now)
				first, want = first+uint64(acknowledged), want[acknowledged:]
				for len(want) > 0 && (size(want) > 8<<20 || now.Sub(want[0].born) >= 2*time.Minute) {
					first, want = first+1, want[1:]
				}
			},
			"": func(t *rapid.T) {
				if wantEnd := first + uint64(len(want)); log.first != first || log.end() != wantEnd {
					t.Fatalf("got the positions %d to %d, want %d to %d", log.first, log.end(), first, wantEnd)
				}
				isSame := func(a, b *logEntry) bool { return len(a.payload) == len(b.payload) && a.born.Equal(b.born) }
				for i := range len(want) + 1 {
					position := first + uint64(i)
					got, bytes := log.from(position), log.bytesFrom(position)
					if !slices.EqualFunc(got, want[i:], isSame) || bytes != size(want[i:]) {
						t.Fatalf("from %d: got %d entries in %d bytes, want %d in %d", position, len(got), bytes, len(want[i:]), size(want[i:]))
					}
				}
			},
		})
	})
}
