// Package timeout limits the time of a handler. The time that the handler waits for a slot does not
// count, and the error names the setting. The message's time to live limits that wait instead.
package timeout

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Default is the limit of a handler unless its user sets another.
const Default = time.Hour

// None is a setting that switches a limit off, as every negative one does.
const None time.Duration = -1

// Error is the cause of a context whose limit has passed. It matches context.DeadlineExceeded.
type Error struct {
	Setting string // such as "InboxConfig.HandleTimeout"
	Limit   time.Duration
}

func (e *Error) Error() string {
	return fmt.Sprintf("the handler reached its time limit of %v (%s)", e.Limit, e.Setting)
}

// Is reports whether target is context.DeadlineExceeded.
func (e *Error) Is(target error) bool { return target == context.DeadlineExceeded }

// Context is the context of one call of a handler. Its deadline moves by the time spent in [Pause].
type Context struct {
	context.Context // has the values and the cause
	cancel          context.CancelCauseFunc

	// child is a child of Context. With its Done channel, derived contexts take their error from
	// Err instead of from the embedded context.
	child context.Context

	limit    Error
	isRemote atomic.Bool

	mu       sync.Mutex
	timer    *time.Timer // nil: no limit
	start    time.Time   // moved by the pauses
	pauses   int
	pausedAt time.Time

	waitUntil time.Time // see LimitWait; zero: no limit
	waitCause error
	waitTimer *time.Timer // of the present pause, or nil
}

type contextKey struct{}

// Start returns a context that ends after limit, unless that is negative. Cancel must follow.
func Start(parent context.Context, setting string, limit time.Duration) *Context {
	c := &Context{limit: Error{setting, limit}, start: time.Now()}
	c.Context, c.cancel = context.WithCancelCause(parent)
	child, release := context.WithCancel(c.Context)
	_ = release // it ends with its parent
	c.child = child
	if limit >= 0 {
		c.timer = time.AfterFunc(limit, func() { c.cancel(&c.limit) })
	}
	return c
}

// LimitWait ends c with cause if the handler waits for a slot at until, or later.
// A handler that has begun is not affected. Call it before the handler.
func (c *Context) LimitWait(until time.Time, cause error) {
	c.waitUntil = until
	c.waitCause = cause
}

func (c *Context) endWait() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pauses > 0 {
		c.cancel(c.waitCause)
	}
}

// Cancel ends c with cause, unless it has ended.
func (c *Context) Cancel(cause error) {
	c.cancel(cause)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Stop()
	}
}

// Done implements context.Context.
func (c *Context) Done() <-chan struct{} { return c.child.Done() }

// AfterFunc spares each derived context a goroutine.
func (c *Context) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.child, f) }

// Err implements context.Context.
func (c *Context) Err() error {
	err := c.child.Err()
	if err != nil && c.expired() {
		return context.DeadlineExceeded
	}
	return err
}

func (c *Context) expired() bool { return context.Cause(c.Context) == &c.limit }

// Deadline implements context.Context.
func (c *Context) Deadline() (time.Time, bool) {
	outer, limited := c.Context.Deadline()
	if c.limit.Limit < 0 {
		return outer, limited
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.start.Add(c.limit.Limit)
	if limited && outer.Before(own) {
		return outer, true
	}
	return own, true
}

// Value implements context.Context.
func (c *Context) Value(key any) any {
	if key == (contextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// Elapsed returns the time that counts towards the limit, and whether the handler waits for a slot now.
func (c *Context) Elapsed() (d time.Duration, paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pauses > 0 {
		return c.pausedAt.Sub(c.start), true
	}
	return time.Since(c.start), false
}

// Explain returns the handler's error, which names the limit if that has ended c.
func (c *Context) Explain(err error) error {
	if err == nil || !c.expired() || errors.Is(err, &c.limit) {
		return err
	}
	return fmt.Errorf("%v: %w", &c.limit, err)
}

// SetRemote says whether the handler that ctx belongs to, if it has one, has work at a place that the end of ctx
// may not reach. That may still hold when the handler has returned.
func SetRemote(ctx context.Context, isRemote bool) {
	if c, ok := ctx.Value(contextKey{}).(*Context); ok {
		c.isRemote.Store(isRemote)
	}
}

// IsRemote returns what [SetRemote] has said last.
func (c *Context) IsRemote() bool { return c.isRemote.Load() }

// Pause stops the clock of the handler that ctx belongs to, if it has one, until resume is called.
func Pause(ctx context.Context) (resume func()) {
	c, ok := ctx.Value(contextKey{}).(*Context)
	if !ok {
		return func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pauses++
	if c.pauses == 1 {
		c.pausedAt = time.Now()
		if c.timer != nil {
			c.timer.Stop()
		}
		if !c.waitUntil.IsZero() {
			c.waitTimer = time.AfterFunc(time.Until(c.waitUntil), c.endWait)
		}
	}
	return c.resume
}

func (c *Context) resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pauses--
	if c.pauses > 0 {
		return
	}
	if c.waitTimer != nil {
		c.waitTimer.Stop()
	}
	c.start = c.start.Add(time.Since(c.pausedAt))
	if c.timer != nil && c.child.Err() == nil {
		c.timer.Reset(c.limit.Limit - time.Since(c.start))
	}
}
