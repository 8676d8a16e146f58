package await

import (
	"context"
	"sync/atomic"
	"time"
)

// Lazy is a context with a deadline that creates its timer only when Done is called, which most calls and handlers
// never need. Only Stop may be called before the fields are set.
type Lazy struct {
	Parent context.Context
	Until  time.Time

	real atomic.Pointer[realContext]
}

type realContext struct {
	context.Context
	cancel context.CancelFunc
}

// stopped is the placeholder for a context that was canceled before it was created.
var stopped = &realContext{cancel: func() {}}

func (c *Lazy) Deadline() (time.Time, bool) {
	if d, ok := c.Parent.Deadline(); ok && d.Before(c.Until) {
		return d, true
	}
	return c.Until, true
}

func (c *Lazy) Done() <-chan struct{} { return c.context().Done() }

// Err detects the deadline without creating a timer.
func (c *Lazy) Err() error {
	if c.real.Load() == nil && c.Parent.Err() == nil && time.Until(c.Until) > 0 {
		return nil
	}
	return c.context().Err() // the underlying context keeps the result stable
}

// Value delegates to the underlying context if there is one, which lets package context attach child contexts without a
// goroutine.
func (c *Lazy) Value(key any) any {
	if r := c.real.Load(); r != nil && r != stopped {
		return r.Value(key)
	}
	return c.Parent.Value(key)
}

func (c *Lazy) context() *realContext {
	for {
		old := c.real.Load()
		if old != nil && old != stopped {
			return old
		}
		r := new(realContext)
		r.Context, r.cancel = context.WithDeadline(c.Parent, c.Until)
		if old == stopped {
			r.cancel()
		}
		if !c.real.CompareAndSwap(old, r) {
			// Lost a race with Stop or another caller, so retry with their result.
			r.cancel()
		}
	}
}

// IsReal reports whether the underlying context has been created, or Stop has been called. Other goroutines may then
// still reference c.
func (c *Lazy) IsReal() bool { return c.real.Load() != nil }

func (c *Lazy) Stop() {
	if !c.real.CompareAndSwap(nil, stopped) {
		c.real.Load().cancel()
	}
}
