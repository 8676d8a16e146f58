package broadcast

import (
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/wiring"
	"pgregory.net/rapid"
)

// numberedFrom returns a best-effort message without a body that is sent now.
func numberedFrom(t testing.TB, from string, instance, number uint64) []byte {
	env := wirefmt.Envelope{Kind: codec.KindGossip, ID: wirefmt.NewID(instance, uint64(time.Now().UnixNano())+number), From: from, Topic: "t"}
	env.Headers.Set(numberHeader, strconv.FormatUint(number, 10))
	return encode(t, env)
}

// arrivalOf returns a message of x that was sent at the given time.
func arrivalOf(instance, number uint64, sent time.Time) *arrival {
	return &arrival{env: wirefmt.Envelope{From: "x", ID: wirefmt.NewID(instance, uint64(sent.UnixNano())+number)}, number: number, born: sent}
}

func newTestLedger() *ledger {
	peers := &wiring.GossipPeers{IsCarrier: true, ByInstance: map[uint64]wiring.GossipPeer{1: {IsAlive: true}}}
	return newLedger(time.Now(), func() *wiring.GossipPeers { return peers })
}

func TestEveryMessageIsEitherNewOnceOrCounted(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			const total = 30
			l, sent := newTestLedger(), time.Now()
			time.Sleep(time.Second)
			report := func(highest uint64) { l.merge([]report{{Name: "x", Instance: 7, Highest: highest}}) }
			report(0)
			received, missed := make(map[uint64]bool), 0
			t.Repeat(map[string]func(*rapid.T){
				"arrive": func(t *rapid.T) {
					number := rapid.Uint64Range(1, total).Draw(t, "number")
					_, isNew := l.add(arrivalOf(7, number, sent))
					if isNew && received[number] || !isNew && !received[number] && missed == 0 {
						t.Fatalf("%d is new: got %v after %v", number, isNew, received)
					}
					if isNew {
						received[number] = true
					}
				},
				"report": func(t *rapid.T) { report(rapid.Uint64Range(0, total).Draw(t, "highest")) },
				"wait":   func(*rapid.T) { time.Sleep(gapPatience / 2) },
				"close":  func(*rapid.T) { missed += l.closeGaps(gapPatience)["x"] },
			})
			report(total)
			missed += l.closeGaps(0)["x"]
			missed += l.closeGaps(0)["x"]
			if hasGap, _ := l.gapState(); hasGap || len(received)+missed != total {
				t.Fatalf("got %d messages, %d missed and a gap %v; want a total of %d", len(received), missed, hasGap, total)
			}
		})
	})
}

func TestGapsBeyondTheLimitAreCounted(t *testing.T) {
	l := newTestLedger()
	for i := range uint64(maxSpans + 11) {
		l.add(arrivalOf(7, 1+2*i, time.Now().Add(-time.Second)))
	}
	if missed := l.closeGaps(time.Hour)["x"]; missed != 10 {
		t.Errorf("got %d missed messages, want 10", missed)
	}
}

func TestMessagesFromBeforeOpenAreNotMissed(t *testing.T) {
	for name, c := range map[string]struct {
		reports []report
		want    int
	}{
		"no member reports":    {nil, 0},
		"they predate Open":    {[]report{{Name: "x", Instance: 7, Highest: 101, Old: 100, OldAge: time.Hour}}, 0},
		"some predate Open":    {[]report{{Name: "x", Instance: 7, Highest: 101, Old: 97, OldAge: time.Hour}}, 3},
		"they were sent later": {[]report{{Name: "x", Instance: 7, Highest: 101, Old: 100, OldAge: time.Second}}, 100},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newTestLedger()
			time.Sleep(time.Minute)
			l.add(arrivalOf(7, 101, time.Now()))
			l.merge(c.reports)
			time.Sleep(maxGapPatience)
			if missed := l.closeGaps(0)["x"]; missed != c.want {
				t.Errorf("%s: got %d missed messages, want %d", name, missed, c.want)
			}
		})
	}
}

func TestFalseReportSuppressesNoLaterMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLedger()
		first := arrivalOf(7, 1, time.Now())
		l.add(first)
		for number := uint64(2); number < 5; number++ {
			l.merge([]report{{Name: "x", Instance: 7, Highest: 1000}})
			if missed := l.closeGaps(0)["x"]; missed > 0 && number > 2 {
				t.Errorf("the false report was believed again before message %d", number)
			}
			time.Sleep(time.Second)
			if _, isNew := l.add(arrivalOf(7, number, time.Now())); !isNew {
				t.Errorf("message %d was suppressed", number)
			}
		}
		first.born = time.Now() // the age in a batch is not signed
		if _, isNew := l.add(first); isNew {
			t.Error("a replay was accepted")
		}
	})
}

func TestLedgerForgetsOnlyOldSendersThatAreNoMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLedger()
		for instance := range uint64(5 * maxShared) {
			l.add(arrivalOf(1+instance, 1, time.Now()))
			time.Sleep(time.Second)
		}
		if len(l.accounts) > 2*maxShared+2 || l.accounts[sender{name: "x", instance: 1}] == nil {
			t.Errorf("got %d accounts, want at most %d, including that of the member", len(l.accounts), 2*maxShared+2)
		}

		// Reports cannot displace a recent sender, whose messages could then be replayed.
		recent := arrivalOf(1<<20, 1, time.Now())
		l.add(recent)
		for round := range 4 {
			var reports []report
			for i := range uint64(maxShared) {
				reports = append(reports, report{Name: fmt.Sprint("y", round), Instance: i, Latest: 1 << 63})
			}
			l.merge(reports)
		}
		if !l.has(recent) {
			t.Error("the recent sender was forgotten")
		}
	})
}
