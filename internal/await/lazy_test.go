package await

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

type key string

// lazily returns a Lazy that expires in one second.
func lazily(parent context.Context) *Lazy {
	return &Lazy{Parent: parent, Until: time.Now().Add(time.Second)}
}

// Like a standard context, a Lazy is done at its deadline, with its parent, or on Stop, whether or not anything
// waited for it before.
func TestLazyContextEnds(t *testing.T) {
	errWhy := errors.New("why")
	for name, row := range map[string]struct {
		end      func(c *Lazy, cancel context.CancelCauseFunc)
		err, why error
	}{
		"deadline": {func(*Lazy, context.CancelCauseFunc) { time.Sleep(time.Second) }, context.DeadlineExceeded, context.DeadlineExceeded},
		"parent":   {func(_ *Lazy, cancel context.CancelCauseFunc) { cancel(errWhy) }, context.Canceled, errWhy},
		"stop":     {func(c *Lazy, _ context.CancelCauseFunc) { c.Stop() }, context.Canceled, context.Canceled},
		"all three": {func(c *Lazy, cancel context.CancelCauseFunc) {
			c.Stop()
			cancel(errWhy)
			time.Sleep(time.Second)
		}, context.Canceled, nil},
	} {
		for _, waited := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					parent, cancel := context.WithCancelCause(context.WithValue(t.Context(), key("key"), "value"))
					defer cancel(nil)
					c := lazily(parent)
					defer c.Stop()
					var called bool
					var child context.Context = c
					if waited {
						context.AfterFunc(c, func() { called = true })
						var cancelChild context.CancelFunc
						child, cancelChild = context.WithCancel(context.WithValue(c, key("other"), 1))
						defer cancelChild()
					}
					if deadline, ok := c.Deadline(); !ok || time.Until(deadline) != time.Second {
						t.Errorf("Deadline = %v, %v; want one second from now", deadline, ok)
					}
					if c.Err() != nil || c.Value(key("key")) != "value" || context.Cause(c) != nil {
						t.Errorf("before it is done: got Err %v, Value %v, Cause %v; want nil, value, nil", c.Err(), c.Value(key("key")), context.Cause(c))
					}
					row.end(c, cancel)
					synctest.Wait()
					if err := c.Err(); err != row.err {
						t.Errorf("Err is %v, want %v", err, row.err)
					}
					if err := context.Cause(c); row.why != nil && err != row.why {
						t.Errorf("Cause is %v, want %v", err, row.why)
					}
					select {
					case <-c.Done():
					default:
						t.Error("Done is not closed")
					}
					time.Sleep(2 * time.Second)
					if err := c.Err(); err != row.err || child.Err() != row.err || called != waited {
						t.Errorf("later: got Err %v, child's Err %v, AfterFunc called %v; want %v, %v, %v", err, child.Err(), called, row.err, row.err, waited)
					}
				})
			})
		}
	}
}

// A Lazy that nothing waits for allocates no timer or channel, and a child context needs no goroutine.
func TestLazyContextIsCheap(t *testing.T) {
	if n := testing.AllocsPerRun(100, func() {
		c := Lazy{Parent: t.Context(), Until: time.Now().Add(time.Second)}
		c.Deadline()
		_ = c.Err()
		c.Value(key("key"))
		c.Stop()
	}); n > 1 {
		t.Errorf("got %v allocations, want at most 1", n)
	}
	goroutines := runtime.NumGoroutine()
	c := lazily(t.Context())
	defer c.Stop()
	for range 100 {
		_, cancel := context.WithCancel(c)
		defer cancel()
	}
	if now := runtime.NumGoroutine(); now > goroutines+50 {
		t.Errorf("got %d goroutines, want about %d as before", now, goroutines)
	}
}
