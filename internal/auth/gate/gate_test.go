package gate

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// watchedGate returns a gate and an offset that the test can set to make the gate's clocks jump.
func watchedGate(t *testing.T) (*Gate, *atomic.Pointer[reading]) {
	g, jump, start := New(), new(atomic.Pointer[reading]), time.Now()
	jump.Store(new(reading))
	go g.watch(t.Context(), await.NewAlignedTicker(), func() reading {
		passed, ahead := time.Since(start), jump.Load()
		return reading{passed + ahead.wall, passed + ahead.monotonic}
	})
	time.Sleep(time.Minute + sampleInterval/2)
	return g, jump
}

func TestSleepPausesTheGate(t *testing.T) {
	for name, c := range map[string]struct {
		jump reading
		shut bool
	}{
		"suspended":      {reading{wall: time.Hour}, true},
		"stopped":        {reading{sleepGap, sleepGap}, true},
		"paused machine": {reading{monotonic: time.Hour}, true},
		"busy":           {reading{time.Second, time.Second}, false},
		"clock set back": {reading{wall: -time.Hour}, false},
	} {
		for first, delay := range map[string]time.Duration{"sender": 0, "watcher": sampleInterval} {
			t.Run(name+"/"+first, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g, jump := watchedGate(t)
					pass := g.Permit(func() error { return nil })
					jump.Store(&c.jump)
					time.Sleep(delay)
					if pass.IsValid() == c.shut || g.IsOpen() == c.shut || (len(g.Paused()) == 1) != c.shut {
						t.Fatalf("got valid=%v, open=%v and %d signals, want paused=%v", pass.IsValid(), g.IsOpen(), len(g.Paused()), c.shut)
					}
					g.Open(g.Mark())
					time.Sleep(time.Minute)
					if !g.IsOpen() {
						t.Error("one sleep paused the gate twice")
					}
				})
			})
		}
	}
}

func TestSleepVoidsEarlierAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, jump := watchedGate(t)
		g.Pause()
		mark := g.Mark()
		jump.Store(&reading{wall: time.Hour})
		g.Open(mark)
		if g.IsOpen() {
			t.Error("the gate is open")
		}
	})
}

func TestIdleConnectionIsRecheckedAfterAPause(t *testing.T) {
	g, revoked := New(), errors.New("revoked")
	pass := g.Permit(func() error { return revoked })
	g.Pause()
	g.Open(g.Mark())
	if err := pass.Await(t.Context()); err != revoked || pass.IsValid() {
		t.Errorf("got %v, want the revocation", err)
	}
}

func TestAwaitReturnsOnDeadlineAndStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New()
		g.Pause()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := g.Await(ctx); !errors.Is(err, ErrPaused) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a deadline: got %v, want ErrPaused and DeadlineExceeded", err)
		}
		time.AfterFunc(time.Second, g.Stop)
		if err := g.Await(t.Context()); err != ErrStopped {
			t.Errorf("after Stop: got %v, want ErrStopped", err)
		}
	})
}

func BenchmarkPass(b *testing.B) {
	g := New()
	go g.Watch(b.Context(), await.NewAlignedTicker())
	pass := g.Permit(func() error { return nil })
	for b.Loop() {
		pass.IsValid()
	}
}
