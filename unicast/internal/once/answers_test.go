package once

import (
	"bytes"
	"sort"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"pgregory.net/rapid"
)

func sameAnswer(a, b Answer) bool {
	return a.Status == b.Status && a.Text == b.Text && bytes.Equal(a.Body, b.Body) && (a.Body == nil) == (b.Body == nil)
}

// An answerBurst describes consecutive answers of one size.
type answerBurst struct {
	first      uint64 // sequence number
	count      int
	text, body int // bytes; a body of -1 is nil
	isLent     bool
}

func (b answerBurst) size() int { return b.text + max(b.body, 0) }

func (b answerBurst) isLarge() bool { return b.size() > smallAnswer }

// answer returns answer i of the burst, which differs from its neighbors.
func (b answerBurst) answer(i int) Answer {
	seq := b.first + uint64(i)
	a := Answer{Status: wirefmt.Status(seq % 3), Text: strings.Repeat(string(rune('a'+seq%26)), b.text)}
	if b.body >= 0 {
		a.Body = bytes.Repeat([]byte{byte(seq)}, b.body)
	}
	return a
}

// countKept returns how many answers of the burst are kept, and checks that they are the latest and are unchanged.
func (b answerBurst) countKept(t *rapid.T, r *answers) int {
	oldest := sort.Search(b.count, func(i int) bool {
		_, isKept := r.get(b.first + uint64(i))
		return isKept
	})
	for i := b.count - 1; i >= oldest; i -= 1 + b.count/8 {
		if got, isKept := r.get(b.first + uint64(i)); !isKept || !sameAnswer(got, b.answer(i)) {
			t.Fatalf("answer %d of %+v: got %.40v (kept: %v), want %.40v", i, b, got.Text, isKept, b.answer(i).Text)
		}
	}
	return b.count - oldest
}

// memoryOf measures a log without relying on its counters.
func memoryOf(l *answerLog) (total int) {
	for _, b := range l.blocks {
		total += blockBytes + cap(b.records) + cap(b.body)
	}
	return total
}

// memoryPressures lists one sender's limits, in bytes, for several amounts of memory used by all other senders.
var memoryPressures = []struct {
	ofOthers     int64
	small, large int
}{
	{50 << 20, 256 << 10, 8 << 20},
	{64<<20 + 1, 64 << 10, 64 << 10},
	{190 << 20, 64 << 10, 64 << 10},
	{192<<20 + 1, 2 << 10, 2 << 10},
}

func TestAnswersAreTheLatestThatFitTheLimits(t *testing.T) {
	property.Check(t, testwait.Size(150, 1500), func(t *rapid.T) {
		pressure := rapid.SampledFrom(memoryPressures).Draw(t, "pressure")
		ofOthers, limits := pressure.ofOthers, map[bool]int{false: pressure.small, true: pressure.large} // by isLarge
		r := &answers{totalBytes: new(atomic.Int64)}
		r.totalBytes.Store(ofOthers)

		var bursts []answerBurst
		for n := range rapid.IntRange(1, 5).Draw(t, "bursts") {
			b := answerBurst{
				first:  uint64(n) << 32,
				text:   rapid.SampledFrom([]int{0, 1, 100}).Draw(t, "text"),
				body:   rapid.SampledFrom([]int{-1, 0, smallAnswer, smallAnswer + 1, 30, 2<<10 - blockBytes - recordHeader, 3000, 20_000, 100_000}).Draw(t, "body"),
				isLent: rapid.Bool().Draw(t, "lent"),
			}
			b.count = min(rapid.SampledFrom([]int{1, 3, 40, 1200}).Draw(t, "count"), (1<<20)/(b.size()+1))
			limit, cost := limits[b.isLarge()], blockBytes+recordHeader+b.size()
			before := keptOfEach(t, r, bursts)
			for i := range b.count {
				a := b.answer(i)
				a.Body = a.Body[:len(a.Body):len(a.Body)]
				r.add(b.first+uint64(i), &a, b.isLent)
				if b.isLent {
					clear(a.Body)
				}
			}

			// Blocks are evicted whole and may be half empty, so only a part of the limit is certain to be used.
			atLeast := min(b.count, max(1, (limit-2*blockSize)/2/cost))
			if got := b.countKept(t, r); cost <= limit && got < atLeast || cost > limit && got > 0 {
				t.Fatalf("%+v with a limit of %d bytes: got %d answers, want at least %d, or none if they are too large", b, limit, got, atLeast)
			}
			for i, got := range keptOfEach(t, r, bursts) {
				mayEvict := bursts[i].isLarge() == b.isLarge() && cost <= limit
				if !mayEvict && got != before[i] {
					t.Fatalf("after %+v: got %d answers of %+v, want %d", b, got, bursts[i], before[i])
				}
			}
			small, large := memoryOf(&r.small), memoryOf(&r.large)
			if small > limits[false] || large > limits[true] || r.totalBytes.Load() != ofOthers+int64(small+large) {
				t.Fatalf("got %d and %d bytes, counted as %d, want at most %v", small, large, r.totalBytes.Load()-ofOthers, limits)
			}
			bursts = append(bursts, b)
		}

		r.forget()
		r.add(1, &Answer{}, false)
		r.forget()
		if _, isKept := r.get(1); isKept {
			t.Fatal("got an answer of an evicted sender, want none")
		}
	})
}

func keptOfEach(t *rapid.T, r *answers, bursts []answerBurst) (counts []int) {
	for _, b := range bursts {
		counts = append(counts, b.countKept(t, r))
	}
	return counts
}

func TestLargeAnswersAreLimitedInNumberAndBytes(t *testing.T) {
	for size, limit := range map[int]int{smallAnswer + 1: largeAnswers, 64 << 10: largeKept / (64 << 10)} {
		var inAll atomic.Int64
		r, a := answers{totalBytes: &inAll}, Answer{Body: make([]byte, size)}
		for seq := range 3 * limit {
			r.add(uint64(seq), &a, false)
		}
		got := 3*limit - sort.Search(3*limit, func(seq int) bool {
			_, isKept := r.get(uint64(seq))
			return isKept
		})
		if got < limit*9/10 || got > limit*11/10 {
			t.Errorf("got %d answers of %d bytes, want about %d", got, size, limit)
		}
		if r.forget(); inAll.Load() != 0 {
			t.Errorf("got %d bytes after the eviction of the sender, want 0", inAll.Load())
		}
	}
}

func TestBusySenderReusesItsBlocks(t *testing.T) {
	r, a := answers{totalBytes: new(atomic.Int64)}, Answer{Body: make([]byte, 100)}
	replaceAll := func() {
		for seq := range uint64(smallKept / len(a.Body)) {
			r.add(seq, &a, true)
		}
	}
	replaceAll()
	// Only the slice of the blocks is allocated again.
	if got, limit := testing.AllocsPerRun(5, replaceAll), 3.0; got > limit {
		t.Errorf("got %v allocations, want at most %v", got, limit)
	}
}

func TestAnswersThatAreNotCopiedCostNoBlock(t *testing.T) {
	r, a := answers{totalBytes: new(atomic.Int64)}, Answer{Body: make([]byte, blockSize)}
	r.add(1, &Answer{Body: make([]byte, 1000)}, false)
	before := r.totalBytes.Load()
	r.add(2, &a, false)
	if got, _ := r.get(2); &got.Body[0] != &a.Body[0] {
		t.Error("got a copy of a large body that was not lent, want the body itself")
	}
	if got, want := r.totalBytes.Load()-before, int64(blockBytes+recordHeader+len(a.Body)); got != want {
		t.Errorf("got %d more bytes, want %d", got, want)
	}
}
