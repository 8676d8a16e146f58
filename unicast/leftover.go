package unicast

import (
	"context"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// undrained counts the work that a Shutdown could not finish.
type undrained struct {
	calls, handlers, received, replies int
	accepted                           int // Accepted messages that were queued
	streams                            int
	stopped                            int // handlers that the Lingerer has cut off
	pushes, bytes                      int // not written
	unconfirmed                        int // pushes that were left with a home or relay
	unread                             int // connections that closed before their pushes were read
}

func (l *undrained) err(ctx context.Context) error {
	var parts []string
	add := func(n int, one, many string) {
		switch {
		case n == 1:
			parts = append(parts, "1 "+one)
		case n > 1:
			parts = append(parts, fmt.Sprintf("%d %s", n, many))
		}
	}
	unwritten := fmt.Sprintf(" (%d bytes) not written", l.bytes)
	add(l.calls, "call in flight", "calls in flight")
	add(l.handlers+l.stopped, "handler running", "handlers running")
	add(l.streams, "stream unfinished", "streams unfinished")
	add(l.received, "received push not handled", "received pushes not handled")
	add(l.unread, "connection with unread pushes", "connections with unread pushes")
	add(l.accepted, "accepted message not handled", "accepted messages not handled")
	add(l.replies, "reply not written", "replies not written")
	add(l.pushes, "push"+unwritten, "pushes"+unwritten)
	add(l.unconfirmed, "push not confirmed by its receiver", "pushes not confirmed by their receiver")

	cause := ErrPushesLost
	switch {
	case len(parts) == 0:
		return nil
	case ctx.Err() != nil:
		cause = await.Cause(ctx)
	case l.stopped > 0: // shortly before the deadline
		cause = context.DeadlineExceeded
	case l.pushes+l.unconfirmed+l.unread == 0:
		cause = ErrClosed // Close was quicker
	}
	return &ShutdownError{
		Handlers: l.handlers + l.stopped, Lost: l.received+l.accepted+l.unread+l.pushes+l.unconfirmed > 0,
		Err: &wiring.UnfinishedError{Work: strings.Join(parts, ", "), Cause: cause},
	}
}

// ShutdownError reports the work that [Messenger.Shutdown] could not finish.
type ShutdownError struct {
	Handlers int   // running handlers that were interrupted
	Lost     bool  // the unfinished work includes pushes or Accepted messages, whose senders received no error
	Err      error // lists all unfinished work, and wraps the cause
}

func (e *ShutdownError) Error() string { return "unicast: shutdown: " + e.Err.Error() }
func (e *ShutdownError) Unwrap() error { return e.Err }
