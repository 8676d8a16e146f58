// Package fanout makes one call to each of many nodes, with bounded concurrency. Reliable broadcasts and queries use it.
package fanout

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
)

// DefaultParallel is the default number of concurrent calls. The other nodes wait, and their timeouts start later.
const DefaultParallel = 32

// ErrSkipped is wrapped in the error of a node whose call was never started, because the context was done, or because
// another node had failed or could still be running.
var ErrSkipped = errors.New("not sent")

type Plan struct {
	Nodes     []string         // calls start in this order
	Unreached map[string]error // nodes that are reported as failed without a call

	Parallel int           // maximum number of concurrent calls; at least 1
	Timeout  time.Duration // limit for each call, from its start; 0 means none
	FailFast bool          // start no further call after a failure

	// MeetDeadline keeps unresponsive nodes from occupying all slots until the context's deadline. The time until the
	// deadline is divided evenly among batches of Parallel nodes. Each batch starts by the beginning of its interval,
	// even if that exceeds Parallel.
	MeetDeadline bool

	// Watcher, if not nil, makes Parallel also count remote work that outlives its call.
	Watcher *Watcher

	// Consumed, if not nil, is for a loop body that forwards the results to their real consumer. Each call then keeps
	// its slot after the loop body, until a value arrives on Consumed. Once it is closed, no further call starts.
	Consumed <-chan struct{}
}

// Watcher tracks remote work that outlives its call. The node keeps its slot until the work has finished. If AwaitEnd
// fails, no further call starts. Run does not wait for such work once all calls have started.
type Watcher struct {
	MayBeRunning func(callErr error) bool
	AwaitEnd     func(ctx context.Context, node string) error
}

type Result[T any] struct {
	Node  string
	Value T
	Err   error
}

// Run returns an iterator that calls each node of p, and yields exactly one Result for each: first the unreached
// nodes, then the calls as they finish, and finally the skipped nodes.
//
// A call keeps its slot until the loop body has processed its result, so at most p.Parallel results are in memory.
// Leaving the loop cancels the running calls and waits for them to return.
func Run[T any](ctx context.Context, p Plan, call func(ctx context.Context, node string) (T, error)) iter.Seq[Result[T]] {
	return RunWith(ctx, p, Starter[T]{}, call)
}

// RunWith is like Run, but first offers each call to starter.
func RunWith[T any](ctx context.Context, p Plan, starter Starter[T], call func(ctx context.Context, node string) (T, error)) iter.Seq[Result[T]] {
	return func(yield func(Result[T]) bool) {
		r := &run[T]{Plan: p, call: call, starter: starter, caller: ctx}
		r.nodeCalls, r.results = make([]nodeCall[T], len(p.Nodes)), make(chan *nodeCall[T], len(p.Nodes))
		var cancel context.CancelFunc
		r.ctx, cancel = context.WithCancel(ctx)
		defer r.calls.Wait()
		defer r.cancelStarted()
		defer cancel()

		for _, node := range slices.Sorted(maps.Keys(p.Unreached)) {
			r.noteFailure(node)
			if !yield(Result[T]{Node: node, Err: p.Unreached[node]}) {
				return
			}
		}
		if !r.callNodes(yield) {
			return
		}
		skipped := wiring.Interrupted(ErrSkipped, r.stopCause())
		for _, node := range p.Nodes[r.started:] {
			if !yield(Result[T]{Node: node, Err: skipped}) {
				return
			}
		}
	}
}

type run[T any] struct {
	Plan
	call    func(context.Context, string) (T, error)
	starter Starter[T]
	caller  context.Context // done slightly before ctx
	ctx     context.Context // of the calls

	nodeCalls []nodeCall[T] // in the order of Nodes
	started   int           // the number of nodes that have been called
	batch     flush.Batch   // the connections to which starter has written
	calls     sync.WaitGroup
	results   chan *nodeCall[T] // has space for every node; nil means that the Watcher has finished with one

	stopped atomic.Pointer[error] // the first reason why no further call may start
}

// callNodes returns false if yield returns false.
func (r *run[T]) callNodes(yield func(Result[T]) bool) bool {
	var nextBatch <-chan time.Time
	if share := r.batchShare(r.ctx); share > 0 {
		ticker := time.NewTicker(share)
		defer ticker.Stop()
		nextBatch = ticker.C
	}
	running, held := 0, 0 // slots of running calls, and of finished ones that are watched or not yet consumed
	due := r.Parallel     // number of calls that must have started, even if no slot is free
	done, consumed := r.ctx.Done(), r.Consumed
	for {
		before := r.started
		for r.hasMore() && (running+held < r.Parallel || r.started < due) {
			r.startNext()
			running++
		}
		if r.started > before {
			runtime.Gosched() // lets concurrent callers share the writes
			r.batch.Flush()
		}
		if running == 0 && !r.hasMore() {
			return true
		}
		select {
		case c := <-r.results:
			if c == nil {
				held--
				continue
			}
			running--
			result := c.takeResult()
			if !yield(result) {
				return false
			}
			if r.Watcher != nil && r.Watcher.MayBeRunning(result.Err) && r.hasMore() {
				r.watch(r.ctx, result.Node)
				held++
			}
			if consumed != nil {
				held++
			}
		case _, isOpen := <-consumed:
			held--
			if !isOpen {
				r.stop(errors.New("the query was stopped by its caller"))
				consumed = nil
			}
		case <-done:
			r.cancelStarted()
			done = nil
		case <-nextBatch:
			due += r.Parallel
		}
	}
}

func (r *run[T]) hasMore() bool { return r.started < len(r.Nodes) && r.stopCause() == nil }

func (r *run[T]) watch(ctx context.Context, node string) {
	r.calls.Go(func() {
		if err := r.Watcher.AwaitEnd(ctx, node); err != nil {
			r.stop(fmt.Errorf("the query stopped because it cannot tell whether %s has finished: %v", node, err))
		}
		r.results <- nil
	})
}

// batchShare returns the time that each batch has under MeetDeadline, or 0 if that does not apply.
func (r *run[T]) batchShare(ctx context.Context) time.Duration {
	deadline, hasDeadline := ctx.Deadline()
	if !r.MeetDeadline || !hasDeadline || len(r.Nodes) <= r.Parallel {
		return 0
	}
	batches := (len(r.Nodes) + r.Parallel - 1) / r.Parallel
	return time.Until(deadline) / time.Duration(batches)
}

func (r *run[T]) startNext() {
	c := &r.nodeCalls[r.started]
	c.run, c.Node = r, r.Nodes[r.started]
	r.started++
	if c.tryStart() {
		return
	}
	r.calls.Go(func() {
		c.setResult(r.callWithTimeout(r.ctx, c.Node))
		r.results <- c
	})
}

func (r *run[T]) callWithTimeout(ctx context.Context, node string) (T, error) {
	if r.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Timeout)
		defer cancel()
	}
	return r.call(ctx, node)
}

func (r *run[T]) noteFailure(node string) {
	if r.FailFast {
		r.stop(fmt.Errorf("the query stopped after %s failed", node))
	}
}

func (r *run[T]) stop(cause error) { r.stopped.CompareAndSwap(nil, &cause) }

func (r *run[T]) stopCause() error {
	if r.caller.Err() != nil {
		return context.Cause(r.caller)
	}
	if cause := r.stopped.Load(); cause != nil {
		return *cause
	}
	return nil
}
