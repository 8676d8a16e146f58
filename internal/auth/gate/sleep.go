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
	lookEvery = 2 * time.Second
	sleepGap  = 5 * time.Second // between two looks
)

// reading is what the two clocks say.
type reading struct{ wall, monotonic time.Duration }

// look is the latest reading of a clock.
type look struct {
	reading
	clock func() reading
}

func (l *look) isStale(now reading) bool {
	return max(now.wall-l.wall, now.monotonic-l.monotonic) > sleepGap
}

// Watch makes the gate shut itself after each sleep of the process, until ctx ends.
func (g *Gate) Watch(ctx context.Context, ticker await.AlignedTicker) {
	begun := time.Now()
	g.watch(ctx, ticker, func() reading {
		now := time.Now()
		return reading{wall: time.Duration(now.UnixNano()), monotonic: now.Sub(begun)}
	})
}

func (g *Gate) watch(ctx context.Context, ticker await.AlignedTicker, clock func() reading) {
	g.setLook(&look{clock(), clock})
	defer g.setLook(nil)
	for await.Sleep(ctx, ticker.Until(lookEvery)) {
		g.lookAgain()
	}
}

func (g *Gate) setLook(l *look) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.look.Store(l)
}

// noticeSleep shuts the gate if the process has slept.
func (g *Gate) noticeSleep() {
	if last := g.look.Load(); last != nil && last.isStale(last.clock()) {
		g.lookAgain()
	}
}

func (g *Gate) lookAgain() {
	g.mu.Lock()
	defer g.mu.Unlock()
	last := g.look.Load()
	if last == nil {
		return
	}
	now := last.clock()
	if last.isStale(now) {
		g.shutLocked() // first, so that whoever sees the new look finds the gate shut
	}
	g.look.Store(&look{now, last.clock})
}
