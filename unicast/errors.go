package unicast

import (
	"context"
	"errors"
	"strconv"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/pattern"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Outcome reports whether the message of a failed call was handled, and therefore whether it is safe to retry.
type Outcome uint8

const (
	NotDelivered Outcome = iota // the handler has not received the message and never will
	Unknown                     // the message may have been handled, or may still be; includes any timeout after it was written
	Handled                     // the handler ran, and returned an error or an unusable reply
)

// String returns "NOT DELIVERED", "UNKNOWN" or "HANDLER FAILED".
func (o Outcome) String() string {
	switch o {
	case NotDelivered:
		return "NOT DELIVERED"
	case Handled:
		return "HANDLER FAILED"
	}
	return "UNKNOWN"
}

// Error is the error type returned by every call of a Messenger. It reports the operation, the node, the
// cause, and whether the message may have been handled.
type Error struct {
	Op      string  // push, send, request, ping or stream
	Node    string  // the receiver's name; for a group, the chosen member, or the group if none was chosen
	Group   string  // the group that was addressed, if any
	URL     string  // the receiver's endpoint, if known
	Outcome Outcome // whether the message was handled

	// Err is the cause: an error from Directory.Lookup, a sentinel error of this package, *RemoteError,
	// *codec.LimitError, *codec.NameError, or a context or network error.
	Err error
}

func (e *Error) Error() string {
	node := e.Node
	if codec.ValidTarget(node) != nil {
		node = strconv.QuoteToASCII(node)
	}
	s := "unicast: " + e.Op + " to " + node
	if e.Group != "" && e.Group != e.Node {
		s += " of " + e.Group
	}
	if e.URL != "" {
		s += " at " + e.URL
	}
	if e.Err != nil {
		s += ": " + reason(e.Err)
	}
	return s + " (" + e.Outcome.String() + ")"
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// RemoteError is an error returned by the peer's handler. It wraps the handler's [*Failure], if there is one.
//
// If the handler gave up because the message's deadline passed, the error matches context.DeadlineExceeded.
// The Outcome is then [Unknown], because work that the handler started may still complete.
type RemoteError struct {
	Node, Topic string // receiver and topic of the message
	Text        string // the handler's error or panic value, at most 4 KiB
	Panic       bool   // the handler panicked; its node logged the stack
	cause       error
}

func (e *RemoteError) Error() string {
	s := "its handler failed: "
	switch {
	case e.Panic:
		s = "its handler panicked: "
	case e.cause == context.DeadlineExceeded:
		s = "its handler did not finish in time: "
	}
	return s + e.Text
}

func (e *RemoteError) Unwrap() error { return e.cause }

// Errors to test for with errors.Is.
var (
	ErrNoListener    = errors.New(wiretext.NoListener)                        // the peer has no handler for the topic
	ErrBusy          = peer.ErrBusy                                           // this node or the peer has reached a limit
	ErrWrongNode     = errors.New("another node answered")                    // a different node or instance is at the peer's address
	ErrClosing       = errors.New("the node is shutting down")                // the peer is shutting down
	ErrNotUnderstood = errors.New("the node could not read the message")      // the peer uses a different format or a smaller size limit
	ErrPushesLost    = errors.New("pushes lost")                              // returned by Shutdown if pushes were lost with their connection or node
	ErrForgotten     = errors.New("the node no longer remembers the outcome") // a retry arrived after the peer had evicted its record of the message
	ErrExpired       = errors.New("its time to live has expired")             // the message expired; see TTL
	ErrForbidden     = errors.New(wiretext.Forbidden)                         // the peer's policy does not allow the message

	// ErrReservedTopic means that the topic starts with '$'. Packages broadcast and outbox use the same error
	// value.
	ErrReservedTopic = pattern.ErrReserved

	// ErrKeyReused means that the message's idempotency key was already used for a message with a different
	// kind, topic or body. The error text reports the outcome of that earlier message. See [Key].
	ErrKeyReused = errors.New(wiretext.KeyReused)

	// ErrNoResult means that the handler does not know whether the message was processed, for example because
	// it passed the message to a process that then died. A [Handler] may return an error that wraps it. The
	// Outcome is [Unknown].
	ErrNoResult = errors.New("no result")

	// ErrInTransit means that a call timed out while its large body was still being transferred, because the
	// link is slow or down. The Outcome is [Unknown], because the rest may still arrive.
	ErrInTransit = sp.ErrInTransit

	// ErrIdentity means that the peer failed to authenticate as the expected node, or rejected this node's
	// certificate. Nothing was sent. The cause may be an *identity.PeerError.
	ErrIdentity = sp.ErrIdentity

	// ErrClosed means that this Messenger or Inbox is closed or shutting down. It also matches net.ErrClosed.
	ErrClosed error = peer.ErrClosed
)

// IsRejection reports whether err, returned by a [Handler], means that the handler rejected the message rather
// than failed to process it. If the handler made a call of its own and that call was rejected, the error
// counts as a failure, because the handler had already started processing its message.
func IsRejection(err error) bool {
	return !isPassedOn(err) && (errors.Is(err, ErrNoListener) || errors.Is(err, ErrBusy))
}

// isPassedOn reports whether a handler's error is a [Failure], or the error of a call or stream
// of its own. Sentinels inside such an error say nothing about the handler's message.
func isPassedOn(err error) bool {
	return errors.As(err, new(*Error)) || errors.As(err, new(*StreamError)) || errors.As(err, new(*Failure))
}

// reason is the text of a cause, without what the error around it says already,
// when the cause can tell.
func reason(err error) string {
	if short, ok := err.(wiring.Reasoner); ok {
		return short.Reason()
	}
	return err.Error()
}
