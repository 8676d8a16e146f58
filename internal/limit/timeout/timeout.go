// Package timeout enforces the time limit of a handler. Time that the handler spends waiting for a slot does not
// count; the message's time to live limits that wait instead. The error for an expired limit names the setting to
// change.
package timeout

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Default is a handler's time limit unless the user sets another.
const Default = time.Hour

// None disables a limit, as does any negative duration.
const None time.Duration = -1

// Error is the cause of a context whose limit has passed. It matches context.DeadlineExceeded.
type Error struct {
	Setting string // such as "InboxConfig.HandleTimeout"
	Limit   time.Duration
}

func (e *Error) Error() string {
	return fmt.Sprintf("the handler reached its time limit of %v (%s)", e.Limit, e.Setting)
}

func (e *Error) Is(target error) bool { return target == context.DeadlineExceeded }

// Context is the context of one handler call. Its deadline is extended by the time spent in [Pause].
type Context struct {
	context.Context // holds the values and the cause
	cancel          context.CancelCauseFunc

	// child is derived from the embedded Context, and supplies the Done channel. The separate channel makes package
	// context call our Err method for derived contexts, instead of bypassing it.
	child context.Context

	limit    Error
	isRemote atomic.Bool

	mu       sync.Mutex
	timer    *time.Timer // nil if there is no limit
	start    time.Time   // advanced by the duration of each pause
	pauses   int
	pausedAt time.Time
	onExpiry func()

	waitUntil time.Time // see LimitWait; zero means no limit
	waitCause error
	waitTimer *time.Timer // timer of the current pause, or nil
}

type contextKey struct{}

// Start returns a context that expires after limit, or never if limit is negative. The caller must call Cancel.
func Start(parent context.Context, setting string, limit time.Duration) *Context {
	c := &Context{limit: Error{setting, limit}, start: time.Now()}
	c.Context, c.cancel = context.WithCancelCause(parent)
	child, release := context.WithCancel(c.Context)
	_ = release // canceled with its parent
	c.child = child
	if limit >= 0 {
		c.timer = time.AfterFunc(limit, c.expire)
	}
	return c
}

func (c *Context) expire() {
	c.cancel(&c.limit)
	c.mu.Lock()
	onExpiry := c.onExpiry
	c.mu.Unlock()
	if onExpiry != nil && c.expired() {
		onExpiry()
	}
}

// OnExpiry sets the function that is called if the limit passes from now on. f may be nil.
func (c *Context) OnExpiry(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onExpiry = f
}

// LimitWait cancels c with cause if the handler is waiting for a slot at or after until. It does not affect a handler
// that is running. Call it before starting the handler.
func (c *Context) LimitWait(until time.Time, cause error) {
	c.waitUntil = until
	c.waitCause = cause
}

// WaitLimit returns the time that was passed to [Context.LimitWait] for the handler of ctx, or zero if there is none.
func WaitLimit(ctx context.Context) time.Time {
	if c, ok := ctx.Value(contextKey{}).(*Context); ok {
		return c.waitUntil
	}
	return time.Time{}
}

func (c *Context) endWait() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pauses > 0 {
		c.cancel(c.waitCause)
	}
}

func (c *Context) Cancel(cause error) {
	c.cancel(cause)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Stop()
	}
}

func (c *Context) Done() <-chan struct{} { return c.child.Done() }

// AfterFunc lets package context derive contexts from c without starting a goroutine for each.
func (c *Context) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.child, f) }

func (c *Context) Err() error {
	err := c.child.Err()
	if err != nil && c.expired() {
		return context.DeadlineExceeded
	}
	return err
}

func (c *Context) expired() bool { return context.Cause(c.Context) == &c.limit }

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

func (c *Context) Value(key any) any {
	if key == (contextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// Elapsed returns the time that counts toward the limit, and whether the handler is currently waiting for a slot.
func (c *Context) Elapsed() (d time.Duration, paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pauses > 0 {
		return c.pausedAt.Sub(c.start), true
	}
	return time.Since(c.start), false
}

func (c *Context) Explain(err error) error {
	if err == nil || !c.expired() || errors.Is(err, &c.limit) {
		return err
	}
	return fmt.Errorf("%v: %w", &c.limit, err)
}

// SetRemote records whether the handler of ctx has started remote work, which may continue after ctx is canceled and
// the handler has returned. It does nothing if ctx is not a handler's context.
func SetRemote(ctx context.Context, isRemote bool) {
	if c, ok := ctx.Value(contextKey{}).(*Context); ok {
		c.isRemote.Store(isRemote)
	}
}

func (c *Context) IsRemote() bool { return c.isRemote.Load() }

// Pause stops the clock of the handler that ctx belongs to, if any, until resume is called.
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
