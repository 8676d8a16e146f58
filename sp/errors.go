package sp

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Errors for use with errors.Is.
var (
	// ErrClosed means that the socket or connection was closed on this side. It matches
	// net.ErrClosed.
	ErrClosed error = closedError{}
	// ErrTooLarge means that a message to send exceeds Config.MaxMessage. The error is a
	// *LimitError.
	ErrTooLarge = errors.New("message too large")
	// ErrNotSent means that no peer has handled the message or ever will, so it is safe to retry. The returned
	// error also wraps the cause.
	ErrNotSent = errors.New("not sent")
	// ErrConnectionLost means that the connection was lost after the message was completely written, so the
	// peer may have handled it. An error never matches both ErrConnectionLost and ErrNotSent.
	ErrConnectionLost = errors.New("connection lost")
	// ErrPanicked means that the Replier's handler panicked while handling the request. It is reported only to
	// a Requester that is directly connected to the Replier. Other peers receive no reply.
	ErrPanicked = errors.New("the provider's handler panicked; see its log for the stack trace")
	// ErrHandshake means that the peer does not speak the expected SP protocol.
	ErrHandshake = wire.ErrHandshake
	// ErrIdentity means that one side failed to authenticate the other, by certificate or by
	// Config.Identify. After a failed dial nothing was sent.
	ErrIdentity = wire.ErrIdentity
	// ErrOversized means that the peer sent a message larger than Config.MaxMessage, which closed the
	// connection and failed its calls.
	ErrOversized = wire.ErrOversized
	// ErrMalformed means that a message had no valid SP header.
	ErrMalformed = wire.ErrMalformed
)

type closedError struct{}

func (closedError) Error() string        { return "closed" }
func (closedError) Is(target error) bool { return target == net.ErrClosed }

// LimitError reports the size of a message that exceeds the limit. It matches ErrTooLarge.
type LimitError struct {
	Size  uint64 // bytes
	Limit int    // bytes
}

func (e *LimitError) Error() string {
	return fmt.Sprintf("message of %d bytes exceeds the limit of %d bytes", e.Size, e.Limit)
}

// Is reports whether target is ErrTooLarge.
func (e *LimitError) Is(target error) bool { return target == ErrTooLarge }

// URLError reports an invalid or unusable address.
type URLError struct {
	URL    string // as given, shortened if very long
	Reason string // why it cannot be used
}

func (e *URLError) Error() string {
	return fmt.Sprintf("bad address %q: %s", e.URL, e.Reason)
}

// DrainError reports messages that were queued but never written.
type DrainError struct {
	URL      string // the socket's address or service
	Messages uint64 // the number of unwritten messages
	Bytes    uint64 // the total size of their bodies
	Err      error  // the connection's error or the context's error
}

func (e *DrainError) Error() string {
	return fmt.Sprintf("sp: drain to %s: %d messages (%d bytes) not written: %v", e.URL, e.Messages, e.Bytes, e.Err)
}

// Unwrap returns Err.
func (e *DrainError) Unwrap() error { return e.Err }

func callError(op, url string, err error) error {
	return &wiring.SocketError{Op: op + " " + url, Err: err}
}

var errStalled = errors.New("stalled")

func causeOrClosed(ctx context.Context) error {
	if ctx.Err() != nil {
		return await.Cause(ctx)
	}
	return ErrClosed
}

func (s *Socket) wrapCall(op string, err error) error {
	if err == nil {
		return nil
	}
	return callError(op, s.label(), err)
}
