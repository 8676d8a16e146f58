package once

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

// TestAnswersAreTheLatest compares answers with a list: what is remembered is what was
// added, and it is the latest of its kind.
func TestAnswersAreTheLatest(t *testing.T) {
	for seed := range uint64(3) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		var inAll atomic.Int64
		r := answers{inAll: &inAll}
		added := make(map[bool][]Answer) // large or not; the text begins with the number
		for seq := range uint64(5000) {
			a := Answer{Status: codec.Status(rnd.IntN(3)), Text: fmt.Sprint(seq, " ", strings.Repeat("t", rnd.IntN(50)))}
			if rnd.IntN(3) > 0 {
				a.Body = bytes.Repeat([]byte{byte(seq)}, rnd.IntN(200))
			}
			large := rnd.IntN(50) == 0
			if large {
				a.Body = bytes.Repeat([]byte{byte(seq)}, smallAnswer+rnd.IntN(64<<10))
			}
			lent := rnd.IntN(2) == 0
			given := a
			given.Body = bytes.Clone(a.Body)
			r.add(seq, &given, lent)
			if lent {
				clear(given.Body) // it is its owner's again
			}
			large = len(a.Text)+len(a.Body) > smallAnswer
			added[large] = append(added[large], a)
			if r.small.bytes > smallKept || r.large.bytes > largeKept || r.large.count > largeAnswers {
				t.Fatalf("%d and %d bytes in %d large answers are kept", r.small.bytes, r.large.bytes, r.large.count)
			}
		}
		for large, list := range added {
			kept := 0
			for i := 0; i < len(list); i += 7 {
				want := list[i]
				var seq uint64
				fmt.Sscan(want.Text, &seq)
				got, ok := r.get(seq)
				if !ok && kept > 0 {
					t.Fatalf("seed %d: %d is forgotten, and older ones (large: %v) are not", seed, seq, large)
				}
				if !ok {
					continue
				}
				kept++
				if got.Status != want.Status || got.Text != want.Text || !bytes.Equal(got.Body, want.Body) ||
					(got.Body == nil) != (want.Body == nil) {
					t.Fatalf("seed %d: %d (%d of %d, large: %v) is %+v, want %+v", seed, seq, i, len(list), large, got, want)
				}
			}
			if kept < min(50, len(list))/7 {
				t.Errorf("seed %d: %d of %d answers (large: %v) are kept", seed, 7*kept, len(list), large)
			}
		}
		if off := inAll.Load() - int64(r.small.bytes+r.large.bytes); off != 0 {
			t.Errorf("the sum is off by %d bytes", off)
		}
		if r.forget(); inAll.Load() != 0 {
			t.Errorf("%d bytes are left of nothing", inAll.Load())
		}
		if r.add(1, &Answer{}, false); r.small.blocks != nil {
			t.Error("a sender that is forgotten is remembered")
		}
	}
}

// TestAnswersAreBoundedInAll: of many senders each has less, and none has nothing.
func TestAnswersAreBoundedInAll(t *testing.T) {
	var inAll atomic.Int64
	senders := make([]answers, 100)
	body := make([]byte, 16<<10)
	for i := range senders {
		r := &senders[i]
		r.inAll = &inAll
		for seq := range uint64(1000) {
			r.add(seq, &Answer{Body: body}, false)
			r.add(1000+seq, &Answer{Text: "small"}, false)
		}
		for _, seq := range []uint64{999, 1999} {
			if _, ok := r.get(seq); !ok {
				t.Fatalf("sender %d: the latest answer is forgotten", i)
			}
		}
	}
	if most := int64(keptInAll + largeKept + len(senders)*2*keptAtLeast); inAll.Load() > most {
		t.Errorf("%d bytes are kept, over %d", inAll.Load(), most)
	}
	r := answers{inAll: new(atomic.Int64)}
	r.add(1, &Answer{Body: make([]byte, largeKept)}, false)
	if _, ok := r.get(1); ok || r.large.bytes > 0 {
		t.Error("an answer over the bound is kept")
	}
}

func TestAnswersOfACrowdAreBounded(t *testing.T) {
	var inAll atomic.Int64
	senders := make([]answers, 10_000)
	body := make([]byte, 16<<10)
	for i := range senders {
		r := &senders[i]
		r.inAll = &inAll
		for seq := range uint64(4) {
			r.add(seq, &Answer{Body: body}, false)
		}
		for seq := range uint64(200) {
			r.add(4+seq, &Answer{Text: "small"}, false)
			if _, ok := r.get(4 + seq); !ok {
				t.Fatalf("sender %d: the latest answer is forgotten", i)
			}
		}
	}
	if most := int64(hardLimit + largeKept + len(senders)*2*keptAboveHardLimit); inAll.Load() > most {
		t.Errorf("%d bytes are kept, over %d", inAll.Load(), most)
	}
}

// TestTooLargeAnAnswer: one that is not kept does not have the others forgotten.
func TestTooLargeAnAnswer(t *testing.T) {
	a := answers{inAll: new(atomic.Int64)}
	a.add(1, &Answer{Status: codec.StatusOK, Body: make([]byte, 2*smallAnswer)}, false)
	a.add(2, &Answer{Status: codec.StatusOK, Body: make([]byte, largeKept)}, false)
	if _, known := a.get(2); known {
		t.Error("the large one is kept")
	}
	if _, known := a.get(1); !known {
		t.Error("the other one is forgotten")
	}
}
