package parley

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// mainLoops tracks the running functions that were passed to [Node.Run]. A shutdown waits for them before it rejects
// new work.
type mainLoops struct {
	mu      sync.Mutex
	running map[string]*mainLoop // keyed by goroutine ID
}

type mainLoop struct {
	released chan struct{} // closed when a shutdown no longer needs to wait for the loop
	release  func()
}

func (m *mainLoops) run(f func()) {
	id := goroutineID()
	loop := &mainLoop{released: make(chan struct{})}
	loop.release = sync.OnceFunc(func() { close(loop.released) })
	m.mu.Lock()
	if m.running == nil {
		m.running = make(map[string]*mainLoop)
	}
	m.running[id] = loop
	m.mu.Unlock()

	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.running, id)
		loop.release()
	}()
	f()
}

// releaseCaller reports whether the calling goroutine is a main loop. If so, shutdowns stop waiting for that loop,
// which would otherwise deadlock.
func (m *mainLoops) releaseCaller() bool {
	id := goroutineID()
	m.mu.Lock()
	defer m.mu.Unlock()
	loop := m.running[id]
	if loop != nil {
		loop.release()
	}
	return loop != nil
}

// awaitHandOver waits for the main loops to return, for up to half of the time left in ctx, or half of grace if ctx
// has no deadline. The node still accepts work during that time, so the other half is reserved for finishing it. The
// returned function continues the wait while the node drains.
func (m *mainLoops) awaitHandOver(ctx context.Context, grace time.Duration) (awaitReturn func(context.Context) error) {
	m.mu.Lock()
	loops := slices.Collect(maps.Values(m.running))
	m.mu.Unlock()

	start := time.Now()
	awaitReturn = func(ctx context.Context) error {
		ctx, cancel := withDefaultDeadline(ctx, grace-time.Since(start))
		defer cancel()
		for len(loops) > 0 {
			select {
			case <-loops[0].released:
				loops = loops[1:]
			case <-ctx.Done():
				return mainLoopError{waited: time.Since(start)}
			}
		}
		return nil
	}
	ctx, cancel := withDefaultDeadline(ctx, grace)
	defer cancel()
	half, cancelHalf := await.Share(ctx, 0.5)
	defer cancelHalf()
	_ = awaitReturn(half)
	return awaitReturn
}

type mainLoopError struct{ waited time.Duration }

func (e mainLoopError) Error() string {
	return fmt.Sprintf("parley: the function passed to Run did not return within %v after its context was canceled; "+
		"make it return sooner, or increase the shutdown timeout", e.waited.Round(time.Millisecond))
}

func withDefaultDeadline(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}

// goroutineID identifies the calling goroutine. A context value could not identify the caller of Shutdown: a main
// loop may pass context.Background(), or share its own context with goroutines that it does not wait for.
func goroutineID() string {
	var buf [64]byte
	head := string(buf[:runtime.Stack(buf[:], false)]) // "goroutine 7 [running]:"
	id, _, _ := strings.Cut(strings.TrimPrefix(head, "goroutine "), " ")
	return id
}
