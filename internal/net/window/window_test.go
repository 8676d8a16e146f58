package window

import (
	"testing"
	"testing/synctest"
	"time"
)

// link simulates a network link that acknowledges messages in order.
type link struct {
	rate      float64 // bytes per second
	roundTrip time.Duration
	freeAt    time.Time
	flying    []flight
}

type flight struct {
	mark Mark
	due  time.Time
}

// run keeps w full for d, and returns the share of the link that it used.
func (l *link) run(w *Window, d time.Duration) float64 {
	begun, carried := time.Now(), 0
	for time.Since(begun) < d {
		for w.HasCapacity() {
			size := w.BatchSize()
			start := time.Now().Add(max(time.Until(l.freeAt), 0))
			l.freeAt = start.Add(time.Duration(float64(size) / l.rate * float64(time.Second)))
			l.flying = append(l.flying, flight{w.Sent(size), l.freeAt.Add(l.roundTrip)})
		}
		first := l.flying[0]
		l.flying = l.flying[1:]
		time.Sleep(time.Until(first.due))
		w.Answered(first.mark)
		carried += first.mark.bytes
	}
	return float64(carried) / time.Since(begun).Seconds() / l.rate
}

func TestWindowFillsTheLinkAndNoMore(t *testing.T) {
	for _, l := range []link{
		{rate: 25e3, roundTrip: 100 * time.Millisecond},
		{rate: 1.25e6, roundTrip: 30 * time.Millisecond},
		{rate: 62e6, roundTrip: 120 * time.Millisecond},
		{rate: 1e6, roundTrip: 1500 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w Window
			l.run(&w, 8*l.roundTrip)
			if share := l.run(&w, 40*l.roundTrip); share < 0.95 {
				t.Errorf("%v B/s, %v: used %.2f of the link", l.rate, l.roundTrip, share)
			}
			if most := max(2*Min, int(5*l.rate*l.roundTrip.Seconds())); w.Size() > most {
				t.Errorf("%v B/s, %v: the window is %d, want at most %d", l.rate, l.roundTrip, w.Size(), most)
			}
		})
	}
}

func TestOwnQueueWidensTheWindowSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Window
		l := link{rate: 1e6, roundTrip: 30 * time.Millisecond}
		l.run(&w, time.Second)
		before := w.Size()
		w.SetRoundTrip(time.Duration(float64(before) / l.rate * float64(time.Second)))
		if after := w.Size(); after <= before || after > before*3/2 {
			t.Errorf("a window of %d became %d, want growth of at most half", before, after)
		}
	})
}

func TestWindowShrinksWithTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Window
		l := link{rate: 10e6, roundTrip: 30 * time.Millisecond}
		l.run(&w, time.Second)
		l.rate = 100e3
		l.run(&w, time.Minute)
		if w.Size() != Min {
			t.Errorf("the window is %d, want %d", w.Size(), Min)
		}
	})
}

func TestPauseOfTheSenderKeepsTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Window
		l := link{rate: 10e6, roundTrip: 30 * time.Millisecond}
		l.run(&w, time.Second)
		for _, f := range l.flying {
			w.Lost(f.mark)
		}
		before := w.Size()
		for range 1000 {
			m := w.Sent(100)
			time.Sleep(l.roundTrip)
			w.Answered(m)
		}
		if w.Size() < before*9/10 {
			t.Errorf("small messages shrank the window from %d to %d", before, w.Size())
		}
	})
}
