package parley

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Run joins the cluster, calls ready, and serves until one of the following happens:
//
//   - ctx is done, the process receives SIGTERM or SIGINT, or [Node.Shutdown] is called. Run returns nil.
//   - Another node is running under the same name. The error matches [ErrNameTaken]. A restart fails in the same
//     way until one of the two is stopped or renamed.
//   - [Node.Join] or ready fails. Run returns that error.
//
// Before it returns, Run shuts the node down gracefully within [Config.Grace], or waits for a Shutdown that is
// already in progress. Any work that could not be finished is added to the returned error.
//
// The ready function may be nil. It can return nil immediately, or run the service's main loop. Its context is
// canceled when shutdown starts, for any reason. The node then keeps working until ready returns, for up to
// half of the shutdown timeout, so ready can hand its state over to other nodes before returning. After that,
// the node rejects new messages, but ready can still make calls and publish until the node starts to leave the
// cluster (see [Node.Shutdown]).
func (n *Node) Run(ctx context.Context, ready func(context.Context) error) error {
	if !n.cfg.IgnoreSignals {
		var release context.CancelFunc
		ctx, release = signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
		defer release() // not earlier, because timeout(1) and other tools signal twice
	}
	serving, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go n.mainLoops.run(func() {
		err := n.serve(serving, ready)
		if err != nil {
			stop()
		}
		served <- err
	})
	select {
	case <-serving.Done():
	case <-n.shutdown.started:
	case <-n.Cluster.Done():
	}
	stop()

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.cfg.Grace)
	defer cancel()
	n.beginShutdown(grace, wiring.ShutdownHooks{})
	unfinished := n.shutdown.wait(context.WithoutCancel(ctx))
	var err error
	select {
	case err = <-served:
	default:
		if !errors.As(unfinished, new(mainLoopError)) { // ready has called Shutdown itself
			err = receiveResult(served, n.cfg.Grace/2)
		}
	}
	if lost := n.Cluster.Err(); lost != nil && !errors.Is(err, cluster.ErrNameTaken) {
		err = errors.Join(lost, err)
	}
	return errors.Join(err, unfinished)
}

func receiveResult(served <-chan error, limit time.Duration) error {
	select {
	case err := <-served:
		return err
	case <-time.After(limit):
		return mainLoopError{waited: limit}
	}
}

func (n *Node) serve(ctx context.Context, ready func(context.Context) error) error {
	err := n.Join(ctx)
	if err == nil && ready != nil {
		err = ready(ctx)
	}
	if ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))) {
		return nil
	}
	return err
}

// Join makes the node visible and joins the cluster. It returns once a seed has accepted the node, or once
// every seed has been tried without a response. Join therefore also succeeds on the first node of a cluster.
// Seeds are retried in the background. Until one responds or another node joins, calls whose result depends on the
// rest of the cluster fail with [cluster.ErrNotFetched].
//
// In a cluster of up to 100 members, Join also waits, for less than a second, until every live member lists the
// node. Broadcasts that start afterwards include it. See [cluster.Node.Join].
//
// To require a seed to respond, use [cluster.Node.JoinWait] or [cluster.Node.Join] on n.Cluster. To wait for a
// particular node, use [cluster.Node.WaitForNode].
//
// Join fails if ctx is done, or on an error that retrying cannot fix, such as a gossip key mismatch, a
// rejected certificate or a name conflict.
func (n *Node) Join(ctx context.Context) error {
	_, err := n.Cluster.Bootstrap(ctx)
	return err
}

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
