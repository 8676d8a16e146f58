package timeout

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestPausesDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		c := Start(t.Context(), "Config.Limit", time.Minute)
		defer c.Cancel(nil)
		child, cancel := context.WithCancel(c)
		defer cancel()
		time.Sleep(time.Second)
		resume := Pause(child)
		time.Sleep(time.Hour)
		if d, paused := c.Elapsed(); d != time.Second || !paused {
			t.Errorf("got %v elapsed and paused=%v, want 1s and true", d, paused)
		}
		resume()
		<-child.Done()
		if deadline, _ := child.Deadline(); time.Since(begun) != time.Hour+time.Minute || !deadline.Equal(time.Now()) {
			t.Errorf("it ended after %v with the deadline %v, want 1h1m and now", time.Since(begun), deadline)
		}
		err := c.Explain(child.Err())
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "1m0s (Config.Limit)") {
			t.Error(err)
		}
	})
}

func TestNoLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cause := Start(t.Context(), "Config.Limit", None), errors.New("removed")
		time.Sleep(100 * time.Hour)
		if _, limited := c.Deadline(); limited || c.Err() != nil {
			t.Errorf("got limited=%v and %v, want no deadline", limited, c.Err())
		}
		c.Cancel(cause)
		if c.Err() != context.Canceled || context.Cause(c) != cause || c.Explain(cause) != cause {
			t.Errorf("got %v with the cause %v, want Canceled and the given cause", c.Err(), context.Cause(c))
		}
	})
}
