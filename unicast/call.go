package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// callState is the reusable state of one call.
type callState struct {
	ctx      context.Context // the caller's, or limit
	limit    *wait.Lazy      // Config.Timeout around the caller's context; nil if that has a deadline
	lazy     wait.Lazy       // the memory of the first limit
	renewals int             // of limit

	encoder peer.Encoder
	ack     [replyHead]byte // reused for acknowledgements
	into    []byte          // the memory of RequestInto

	via     string // the relay of the last attempt
	options callOptions
	retry   retry
	note    replyNote
	used    bool // options or retry need a reset
}

// newCallState returns the state for a call within ctx, or within Config.Timeout. releaseCallState must follow.
func (m *Messenger) newCallState(ctx context.Context) *callState {
	c := m.idleCalls.Get().(*callState)
	c.ctx = ctx
	if _, ok := ctx.Deadline(); !ok {
		c.lazy.Parent, c.lazy.Until = ctx, m.now().Add(m.cfg.Timeout)
		c.ctx, c.limit = &c.lazy, &c.lazy
	}
	return c
}

// maxRenewals bounds a call on a link that always breaks before it has carried the whole message.
const maxRenewals = 3

// renewTimeout starts Config.Timeout anew, after a slow link has used up the time of an attempt that failed
// with err. A retry would find none left.
func (m *Messenger) renewTimeout(c *callState, err error) {
	if c.limit == nil || c.renewals == maxRenewals || errors.Is(err, context.DeadlineExceeded) {
		// The deadline is the caller's own, the renewals are used up, or the attempt has timed out by itself.
		return
	}
	if until := m.now().Add(m.cfg.Timeout); until.After(c.limit.Until) {
		c.limit.Stop()
		c.limit = &wait.Lazy{Parent: c.limit.Parent, Until: until}
		c.ctx = c.limit
		c.renewals++
	}
}

// now costs half as much as time.Now.
func (m *Messenger) now() time.Time { return m.started.Add(time.Since(m.started)) }

func (c *callState) deadline() time.Time {
	deadline, _ := c.ctx.Deadline()
	return deadline
}

// timeout returns the time that the receiver's handler gets.
func (c *callState) timeout(now time.Time) time.Duration {
	left := c.deadline().Sub(now)
	if j := c.options.job; j != nil && j.Timeout > 0 {
		left = min(left, j.Timeout)
	}
	return max(left, time.Millisecond)
}

// releaseCallState recycles c, unless another goroutine may hold its context.
func (m *Messenger) releaseCallState(c *callState) {
	if c.limit != nil {
		if c.lazy.IsReal() { // as after a renewal, which has stopped it
			c.limit.Stop()
			return
		}
		c.limit, c.lazy.Parent = nil, nil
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
