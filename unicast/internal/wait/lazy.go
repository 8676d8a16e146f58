package wait

import (
	"context"
	"sync/atomic"
	"time"
)

// Lazy is a context with a deadline that makes its timer only when Done is called. Most calls and
// handlers end before that. Only Stop may be called before the fields are set.
type Lazy struct {
	Parent context.Context
	Until  time.Time

	real atomic.Pointer[realContext]
}

type realContext struct {
	context.Context
	cancel context.CancelFunc
}

// stopped stands for a real context that was cancelled before it was made.
var stopped = &realContext{cancel: func() {}}

// Deadline implements context.Context.
func (c *Lazy) Deadline() (time.Time, bool) {
	if d, ok := c.Parent.Deadline(); ok && d.Before(c.Until) {
		return d, true
	}
	return c.Until, true
}

// Done implements context.Context. It makes the real context.
func (c *Lazy) Done() <-chan struct{} { return c.context().Done() }

// Err implements context.Context. It says when time is up without a timer.
func (c *Lazy) Err() error {
	if c.real.Load() == nil && c.Parent.Err() == nil && time.Until(c.Until) > 0 {
		return nil
	}
	return c.context().Err() // which stays what it is from now on
}

// Value implements context.Context. Package context asks it for the real context,
// so that children need no goroutine; it has called Done before.
func (c *Lazy) Value(key any) any {
	if r := c.real.Load(); r != nil && r != stopped {
		return r.Value(key)
	}
	return c.Parent.Value(key)
}

// context returns the real context, which it makes if necessary.
func (c *Lazy) context() *realContext {
	for {
		old := c.real.Load()
		if old != nil && old != stopped {
			return old
		}
		r := new(realContext)
		r.Context, r.cancel = context.WithDeadline(c.Parent, c.Until)
		if old == stopped {
			// Stop came first, so the context begins cancelled.
			r.cancel()
		}
		if !c.real.CompareAndSwap(old, r) {
			// Stop or another caller was quicker. The loop takes their result.
			r.cancel()
		}
	}
}

// IsReal reports whether the real context was made. Other goroutines may then hold c.
func (c *Lazy) IsReal() bool { return c.real.Load() != nil }

// Stop ends the context, as a CancelFunc does.
func (c *Lazy) Stop() {
	if !c.real.CompareAndSwap(nil, stopped) {
		c.real.Load().cancel()
	}
}
