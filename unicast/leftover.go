package unicast

import (
	"context"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// leftover is what a Shutdown could not finish.
type leftover struct {
	calls, handlers, received, replies int
	accepted                           int // Accepted messages that were queued
	streams                            int
	stopped                            int // handlers that the Lingerer has cut off
	pushes, bytes                      int // not written
	unconfirmed                        int // pushes that were left with a home or relay
	unread                             int // connections that closed before their pushes were read
}

// singular corrects the noun that follows a count of one.
var singular = strings.NewReplacer("1 calls", "1 call", "1 handlers", "1 handler", "1 streams", "1 stream", "1 received pushes", "1 received push",
	"1 connections", "1 connection", "1 accepted messages", "1 accepted message", "1 replies", "1 reply", "1 pushes", "1 push", "by their", "by its")

func (l *leftover) err(ctx context.Context) error {
	var parts []string
	for _, p := range []struct {
		n    int
		text string
	}{
		{l.calls, fmt.Sprintf("%d calls in flight", l.calls)},
		{l.handlers + l.stopped, fmt.Sprintf("%d handlers running", l.handlers+l.stopped)},
		{l.streams, fmt.Sprintf("%d streams unfinished", l.streams)},
		{l.received, fmt.Sprintf("%d received pushes not handled", l.received)},
		{l.unread, fmt.Sprintf("%d connections with unread pushes", l.unread)},
		{l.accepted, fmt.Sprintf("%d accepted messages not handled", l.accepted)},
		{l.replies, fmt.Sprintf("%d replies not written", l.replies)},
		{l.pushes, fmt.Sprintf("%d pushes (%d bytes) not written", l.pushes, l.bytes)},
		{l.unconfirmed, fmt.Sprintf("%d pushes not confirmed by their receiver", l.unconfirmed)},
	} {
		if p.n == 1 {
			p.text = singular.Replace(p.text)
		}
		if p.n > 0 {
			parts = append(parts, p.text)
		}
	}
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
