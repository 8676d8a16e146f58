package gate

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// A process cannot see that it sleeps, only that a clock has jumped since it last looked. A suspend moves the wall
// clock alone on most systems. SIGSTOP moves both clocks, and a paused machine may move either one first.
//
// Watch only notes that the process runs. Each use of the gate compares that note with the clocks, so it does not
// matter which goroutine wakes first.
const (
	sampleInterval = 2 * time.Second
	sleepGap       = 5 * time.Second // between two looks
)

// reading is what the two clocks say.
type reading struct{ wall, monotonic time.Duration }

// clockSample is the latest reading of a clock.
type clockSample struct {
	reading
	clock func() reading
}

func (l *clockSample) isStale(now reading) bool {
	return max(now.wall-l.wall, now.monotonic-l.monotonic) > sleepGap
}

// Watch makes the gate shut itself after each sleep of the process, until ctx ends.
func (g *Gate) Watch(ctx context.Context, ticker await.AlignedTicker) {
	start := time.Now()
	g.watch(ctx, ticker, func() reading {
		now := time.Now()
		return reading{wall: time.Duration(now.UnixNano()), monotonic: now.Sub(start)}
	})
}

func (g *Gate) watch(ctx context.Context, ticker await.AlignedTicker, clock func() reading) {
	g.setSample(&clockSample{clock(), clock})
	defer g.setSample(nil)
	for await.Sleep(ctx, ticker.Until(sampleInterval)) {
		g.resample()
	}
}

func (g *Gate) setSample(l *clockSample) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sample.Store(l)
}

// noticeSleep shuts the gate if the process has slept.
func (g *Gate) noticeSleep() {
	if last := g.sample.Load(); last != nil && last.isStale(last.clock()) {
		g.resample()
	}
}

func (g *Gate) resample() {
	g.mu.Lock()
	defer g.mu.Unlock()
	last := g.sample.Load()
	if last == nil {
		return
	}
	now := last.clock()
	if last.isStale(now) {
		g.pauseLocked() // first, so that whoever sees the new look finds the gate shut
	}
	g.sample.Store(&clockSample{now, last.clock})
}
