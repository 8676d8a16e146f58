package gate

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// A process can detect that it was suspended only by noticing that a clock has jumped. On most systems, a suspend
// advances only the wall clock. SIGSTOP advances both clocks, and a paused virtual machine may advance either one
// first.
//
// Watch samples the clocks periodically. Every check of the gate also compares the clocks with the latest sample,
// because any goroutine may be the first to run after a suspend.
const (
	sampleInterval = 2 * time.Second
	sleepGap       = 5 * time.Second // a longer gap between samples counts as a suspend
)

type reading struct{ wall, monotonic time.Duration }

type clockSample struct {
	reading
	clock func() reading
}

func (l *clockSample) isStale(now reading) bool {
	return max(now.wall-l.wall, now.monotonic-l.monotonic) > sleepGap
}

// Watch makes the gate pause automatically when the process resumes from a suspend of more than a few seconds. It runs
// until ctx is done.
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
		// Pause first, so that a goroutine that sees the new sample also finds the gate paused.
		g.pauseLocked()
	}
	g.sample.Store(&clockSample{now, last.clock})
}
