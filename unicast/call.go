package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// call is the reusable state of one call.
type call struct {
	ctx     context.Context // the caller's, or lazy around it when that has no deadline
	lazy    wait.Lazy
	encoder peer.Encoder
	ack     [replyHead]byte // reused for acknowledgements
	into    []byte          // the memory of RequestInto

	via     string // the relay of the last attempt
	options callOptions
	retry   retry
	note    replyNote
	used    bool // options or retry need a reset
}

func (m *Messenger) begin(ctx context.Context) *call {
	c := m.idleCalls.Get().(*call)
	c.ctx = ctx
	if _, ok := ctx.Deadline(); !ok {
		c.lazy.Parent, c.lazy.Until = ctx, m.now().Add(m.cfg.Timeout)
		c.ctx = &c.lazy
	}
	return c
}

// now costs half as much as time.Now.
func (m *Messenger) now() time.Time { return m.started.Add(time.Since(m.started)) }

func (c *call) deadline() time.Time {
	deadline, _ := c.ctx.Deadline()
	return deadline
}

// timeout returns the time that the receiver's handler gets.
func (c *call) timeout(now time.Time) time.Duration {
	left := c.deadline().Sub(now)
	if j := c.options.job; j != nil && j.Timeout > 0 {
		left = min(left, j.Timeout)
	}
	return max(left, time.Millisecond)
}

// end recycles c, unless another goroutine may hold its context.
func (m *Messenger) end(c *call) {
	if c.ctx == &c.lazy {
		if c.lazy.IsReal() {
			c.lazy.Stop()
			return
		}
		c.lazy.Parent = nil
	}
	c.ctx, c.into = nil, nil
	c.retry.addressed = false
	if c.used {
		c.options, c.retry, c.used = callOptions{}, retry{}, false
	}
	m.idleCalls.Put(c)
}

// connect returns an open link to node. Its Release must follow.
func (m *Messenger) connect(ctx context.Context, kind peer.Kind, node string, patience peer.Patience) (*peer.Link, *Error) {
	l, failure := m.pool.Connect(ctx, kind, node, patience)
	if failure != nil {
		return nil, notDelivered(failure.URL, failure.Err)
	}
	return l, nil
}
