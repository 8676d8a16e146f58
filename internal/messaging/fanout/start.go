package fanout

import (
	"bytes"
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A Starter begins calls that need no goroutine while they wait.
type Starter[T any] struct {
	// Start begins the call to node, as the Messenger's Start does, and must apply Plan.Timeout. If it returns false,
	// the call is made in the ordinary way.
	Start func(ctx context.Context, node string, call *wiring.Call, then wiring.Completion, b *flush.Batch) bool

	// Finish turns the outcome of a started call into its result. It may block only if err is not nil.
	Finish func(ctx context.Context, node string, reply []byte, err error) (T, error)
}

// smallReply is the size up to which a reply is processed by the loop of Run, rather than in parallel.
const smallReply = 1 << 10

var idleCalls = sync.Pool{New: func() any { return new(wiring.Call) }}

// A nodeCall is the call to one node.
type nodeCall[T any] struct {
	Result[T]
	run *run[T]

	async    *wiring.Call // nil unless the Starter has begun the call, and the loop has not taken its result
	reply    []byte
	hasReply bool // reply has yet to be passed to Starter.Finish
}

func (c *nodeCall[T]) tryStart() bool {
	r := c.run
	if r.starter.Start == nil {
		return false
	}
	c.async = idleCalls.Get().(*wiring.Call)
	r.calls.Add(1)
	ok := r.starter.Start(r.ctx, c.Node, c.async, c, &r.batch)
	if !ok {
		r.calls.Done()
		c.recycle()
	}
	return ok
}

func (c *nodeCall[T]) Complete(reply []byte, _ string, err error, _ *flush.Batch) {
	r := c.run
	defer r.calls.Done()
	c.reply = bytes.Clone(reply)
	if err == nil && len(reply) <= smallReply {
		c.hasReply = true
		r.results <- c
		return
	}
	r.calls.Go(func() {
		c.setResult(r.starter.Finish(r.ctx, c.Node, c.reply, err))
		r.results <- c
	})
}

func (c *nodeCall[T]) setResult(value T, err error) {
	c.Value, c.Err = value, err
	if err != nil {
		c.run.noteFailure(c.Node) // record it here, because the loop may read other results first
	}
}

// takeResult returns the result, and drops the references to it.
func (c *nodeCall[T]) takeResult() Result[T] {
	if c.hasReply {
		c.setResult(c.run.starter.Finish(c.run.ctx, c.Node, c.reply, nil))
	}
	c.recycle()
	result := c.Result
	c.Result, c.reply = Result[T]{}, nil
	return result
}

func (c *nodeCall[T]) recycle() {
	if c.async != nil {
		idleCalls.Put(c.async)
		c.async = nil
	}
}

// cancelStarted cancels the Starter's calls, which would take a moment to notice that their context is done.
func (r *run[T]) cancelStarted() {
	for i := range r.started {
		if call := r.nodeCalls[i].async; call != nil {
			call.Cancel()
		}
	}
}
