package unicast

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// lateTimer is a context with a deadline whose timer never fires.
type lateTimer struct {
	context.Context
	deadline time.Time
}

func (c lateTimer) Deadline() (time.Time, bool) { return c.deadline, true }

// A handler in another process can notice the sender's deadline before the timer of the local context has fired.
func TestHandlerTimeoutCountsFromTheDeadline(t *testing.T) {
	for remaining, want := range map[time.Duration]wirefmt.Status{
		0:         wirefmt.StatusTimeout,
		time.Hour: wirefmt.StatusHandlerError, // the handler's own deadline has expired
	} {
		ctx := lateTimer{t.Context(), time.Now().Add(remaining)}
		if got := statusOf(ctx, new(wirefmt.Envelope), context.DeadlineExceeded); got != want {
			t.Errorf("%v before the deadline: got %v, want %v", remaining, got, want)
		}
	}
}
