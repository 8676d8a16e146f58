package once

import (
	"fmt"
	"maps"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// testSenders replaces seenSenders, so that evictions are quick to provoke.
const testSenders = 1024

// A collector can answer the retries of 10,000 senders with little memory.
func TestSeenRemembersAFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const senders = 10_000
		var s Seen
		s.Start(time.Now())
		time.Sleep(time.Minute)
		call := func(sender uint64) *wirefmt.Envelope {
			return &wirefmt.Envelope{From: fmt.Sprint("dev", sender), ID: wirefmt.NewID(sender, 1<<62+sender)}
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for sender := range uint64(senders) {
			run := new(Run)
			s.Begin(run, call(sender))
			s.Finish(run, Answer{Status: wirefmt.StatusOK}, false)
			s.First(call(sender).From, wirefmt.NewID(sender, PushSeq|1))
		}
		runtime.ReadMemStats(&after)
		if each := (after.TotalAlloc - before.TotalAlloc) / senders; each > 6<<10 {
			t.Errorf("a sender costs %d bytes, want at most 6 KiB", each)
		}
		for sender := range uint64(senders) {
			retry := call(sender)
			retry.Extras = wirefmt.Extras{Resent: true, Age: time.Second}
			if progress, _, _ := s.Begin(new(Run), retry); progress != IsAnswered {
				t.Fatalf("the retry of sender %d got progress %d, want IsAnswered", sender, progress)
			}
		}
	})
}

// When goroutines deliver the same message concurrently, First reports true exactly once.
func TestSeenIsConcurrent(t *testing.T) {
	const n = 3 * testSenders
	s := Seen{limit: testSenders}
	var firsts [n]atomic.Int32
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for i := range n {
				if s.First("x", wirefmt.NewID(uint64(i%40), uint64(i))) {
					firsts[i].Add(1)
				}
			}
		})
	}
	wg.Wait()
	for i := range firsts {
		if k := firsts[i].Load(); k != 1 {
			t.Errorf("First reported message %d as new %d times, want once", i, k)
		}
	}
}

func TestSeenIsBounded(t *testing.T) {
	s := Seen{limit: testSenders}
	for instance := range uint64(5 * testSenders) {
		s.First("x", wirefmt.NewID(instance, 1))
		s.First("x", wirefmt.NewID(0, instance)) // a constantly active sender
		s.First(fmt.Sprint(instance), wirefmt.NewID(instance, 1))
		if got := len(s.senders); got > testSenders {
			t.Fatalf("got %d senders, want at most %d", got, testSenders)
		}
	}
	if n := len(s.gone); n > 2*testSenders {
		t.Errorf("got %d names with evicted senders, want at most %d", n, 2*testSenders)
	}
	if s.First("x", wirefmt.NewID(0, 5*testSenders-1)) {
		t.Error("an active sender was forgotten because of the others")
	}
	for seq := range uint64(10 * seenLate) {
		s.First("x", wirefmt.NewID(math.MaxUint64, math.MaxUint64-seq*seenWindow))
	}
	if n := len(maps.Collect(s.late.All())); n < seenLate || n > 2*seenLate {
		t.Errorf("got %d remembered late messages, want %d to %d", n, seenLate, 2*seenLate)
	}
}

func TestRestartingSenderEvictsOnlyItsOwnInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Seen{limit: testSenders}
		s.Start(time.Now())
		time.Sleep(time.Minute)
		s.First("node1", wirefmt.NewID(1, 1))
		for instance := range uint64(5 * testSenders) {
			s.First("mallory", wirefmt.NewID(instance, 1))
		}
		if s.First("node1", wirefmt.NewID(1, 1)) {
			t.Error("node1 was forgotten")
		}
		for _, row := range []struct {
			from string
			want bool
		}{{"node1", true}, {"node2", true}, {"mallory", false}} {
			e := wirefmt.Envelope{From: row.from, ID: wirefmt.NewID(1, 2), Extras: wirefmt.Extras{Resent: true, Age: time.Second}}
			if progress, _, _ := s.Begin(new(Run), &e); (progress == IsNew) != row.want {
				t.Errorf("retry from %s: got progress %d, want new %v", row.from, progress, row.want)
			}
		}
	})
}

func TestOneTimeSendersDoNotEvictActiveSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Seen{limit: testSenders}
		s.Start(time.Now())
		for i := range uint64(5 * testSenders) {
			time.Sleep(time.Second)
			s.First(fmt.Sprint("once ", i), wirefmt.NewID(i, 1))
			s.First("busy", wirefmt.NewID(1, PushSeq|i))
			e := wirefmt.Envelope{From: "busy", ID: wirefmt.NewID(1, i), Extras: wirefmt.Extras{Resent: true, Age: time.Second}}
			if progress, _, _ := s.Begin(new(Run), &e); progress != IsNew {
				t.Fatalf("call %d: got progress %d, want IsNew", i, progress)
			}
		}
	})
}

func TestEverySuccessInTheWindowIsRememberedWithoutAnAnswerRecord(t *testing.T) {
	var s Seen
	for _, want := range []Progress{IsNew, IsAnswered} {
		for seq := range uint64(seenWindow) {
			var run Run
			got, _, _ := s.Begin(&run, &wirefmt.Envelope{From: "x", ID: wirefmt.NewID(1, 5*ringSize+seq)})
			if got != want {
				t.Fatalf("call %d: got progress %d, want %d", seq, got, want)
			}
			if got == IsNew {
				s.Finish(&run, Answer{Status: wirefmt.StatusOK}, false)
			}
		}
	}
	if got := s.bytes.Load(); got != 0 {
		t.Errorf("got %d bytes of answers, want 0", got)
	}
}

func TestRetryIsNewOnlyIfItsOriginalWouldBeRemembered(t *testing.T) {
	const uptime = time.Minute
	for isReopened, maxAge := range map[bool]time.Duration{false: uptime + time.Millisecond, true: uptime - MaxTransit} {
		synctest.Test(t, func(t *testing.T) {
			s := Seen{Reopened: isReopened}
			s.Start(time.Now())
			time.Sleep(uptime)
			for age, want := range map[time.Duration]Progress{maxAge: IsNew, maxAge + time.Millisecond: IsForgotten} {
				retry := &wirefmt.Envelope{From: "x", ID: wirefmt.NewID(uint64(age), 1), Extras: wirefmt.Extras{Resent: true, Age: age}}
				if got, _, _ := s.Begin(new(Run), retry); got != want {
					t.Errorf("age %v, reopened = %v: got progress %d, want %d", age, isReopened, got, want)
				}
			}
		})
	}
}

func TestBulkLanesHaveSeparateSequenceNumbers(t *testing.T) {
	for _, test := range []struct {
		lane    uint8
		n, want uint64
	}{{0, 1, 0x8000000000000001}, {5, 2, 0xd000000000000002}, {0, math.MaxUint64, 0x8fffffffffffffff}} {
		if got := BulkSeq(test.lane, test.n); got != test.want {
			t.Errorf("BulkSeq(%d, %d) = %#x, want %#x", test.lane, test.n, got, test.want)
		}
	}
}

func TestFirstContactIsThatOfTheLatestInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Seen
		for _, instance := range []uint64{1, 2} {
			want := Contact{instance, time.Now()}
			for _, seq := range []uint64{1, 2, PushSeq} {
				s.First("x", wirefmt.NewID(instance, seq))
				time.Sleep(time.Second)
			}
			if got, ok := s.FirstContact("x"); !ok || got != want {
				t.Errorf("got %v, %v, want %v", got, ok, want)
			}
		}
	})
}

func BenchmarkSeen(b *testing.B) {
	s := Seen{limit: testSenders}
	var seq uint64
	b.ReportAllocs()
	for b.Loop() {
		seq++
		if !s.First("x", wirefmt.NewID(1, seq)) {
			b.Fatal("a new message was taken for a duplicate")
		}
	}
}
