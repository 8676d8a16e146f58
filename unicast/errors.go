package unicast

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Outcome reports whether the message of a failed call was handled, and therefore whether it is safe to retry.
type Outcome uint8

const (
	NotDelivered  Outcome = iota // the handler has not received the message and never will
	Unknown                      // the message may have been handled, or may still be; includes any timeout after it was written
	HandlerFailed                // the handler ran, and returned an error or an unusable reply
)

// String returns "NOT DELIVERED", "UNKNOWN" or "HANDLER FAILED".
func (o Outcome) String() string {
	switch o {
	case NotDelivered:
		return "NOT DELIVERED"
	case HandlerFailed:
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

	// Err is the cause: an error from cluster.Node.Lookup, a sentinel error of this package, *RemoteError,
	// *codec.LimitError, *codec.NameError, or a context or network error.
	Err error
}

func (e *Error) Error() string {
	node := e.Node
	if valid.Target(node) != nil {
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

	// ExitCode and Output are set if the handler of a request was a command, as with "parley listen --exec". Output is
	// its standard output, and Text includes the end of its standard error. ExitCode is 0 for other handlers.
	ExitCode int
	Output   string

	cause error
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
	ErrForgotten     = errors.New("the node no longer remembers the outcome") // the receiver of a retry has no record of the message; see also Key
	ErrExpired       = errors.New(wiretext.Expired)                           // the message expired; see TTL
	ErrForbidden     = errors.New(wiretext.Forbidden)                         // the peer's policy does not allow the message

	// ErrReservedTopic means that the topic starts with '$'. Packages broadcast and outbox use the same error
	// value.
	ErrReservedTopic = pattern.ErrReserved

	// ErrKeyReused means that the message's idempotency key was already used for a message with a different
	// kind, topic or body. The error text reports the outcome of that earlier message. See [Key].
	ErrKeyReused = errors.New(wiretext.KeyReused)

	// ErrNoResult means that the handler does not know whether the message was processed, for example because
	// it passed the message to a process that then died. A [Handler] may return an error that wraps it. The
	// Outcome is [Unknown]. The retry of a call with a [Key] also gets this error if its large reply was evicted.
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

// IsRejection reports whether err, returned by a [Handler], means that the handler rejected the message rather than
// failed to process it. An error that the handler passes on from a call of its own is never a rejection, because the
// handler had already started processing its message.
func IsRejection(err error) bool {
	return (errors.Is(err, ErrNoListener) || errors.Is(err, ErrBusy)) && !isPassedOn(err)
}

// isPassedOn reports whether a handler's error is a [Failure], or comes from a call or stream that the handler itself
// started. Sentinel errors inside such an error do not describe the message that was being handled.
func isPassedOn(err error) bool {
	return errors.As(err, new(*Error)) || errors.As(err, new(*StreamError)) || errors.As(err, new(*Failure))
}

// reason returns the text of err. It prefers the short form of a wiring.Reasoner, which omits details that the
// enclosing error already includes.
func reason(err error) string {
	if short, ok := err.(wiring.Reasoner); ok {
		return short.Reason()
	}
	return err.Error()
}

// Failure is an application error with a code that the caller can act on.
//
// A [Handler] or [StreamHandler] returns a *Failure, or an error that wraps one. On the caller's side,
// errors.As finds a copy inside the [*RemoteError], and the Outcome is [HandlerFailed]. If a handler returns the
// error from a call of its own, that call's Failure is propagated.
//
// A caller that runs a version without Failure sees the code and text in RemoteError.Text.
type Failure struct {
	Code   string // machine-readable, such as "not_found"; truncated to 64 bytes
	Text   string // human-readable; truncated to 512 bytes
	Detail []byte // optional; omitted if over 2 KiB, which RemoteError.Text then notes
}

// Error returns "code: text", or only the code or text if the other is empty.
func (f *Failure) Error() string {
	if f.Code == "" || f.Text == "" {
		return f.Code + f.Text
	}
	return f.Code + ": " + f.Text
}

// Is reports whether target is a *Failure with the same non-empty Code. A *Failure in a package variable
// therefore works as a sentinel error on both nodes.
func (f *Failure) Is(target error) bool {
	other, ok := target.(*Failure)
	return ok && f != nil && other != nil && f.Code != "" && f.Code == other.Code
}

// A Failure is encoded as a trailer of the error text:
//
//	not_found: no order 7 [failure code=not_found detail=eyJpZCI6N30]
//
// This encoding works everywhere, because replies, stream resets, relays and recorded results all carry the
// error text. The code is query-escaped; text= and detail= are unpadded base64url. text= is omitted when the message
// before the trailer is "code: text". The limits below keep the total within wirefmt.MaxText.
const (
	failureMark      = wiretext.FailureMark
	maxFailureCode   = 64
	maxFailureText   = 512
	maxFailureDetail = 2 << 10
)

var failureTrailer = regexp.MustCompile(`^([^ ]*)( text=([\w-]*))?(?: detail=([\w-]+))?\]$`)

func errorText(err error) string {
	// An error may quote its input, so escape anything that looks like a trailer.
	message := strings.ReplaceAll(fmt.Sprint(err), failureMark, " (failure code=")
	f, _ := errors.AsType[*Failure](err)
	if f == nil {
		return message
	}
	code, text := printable(f.Code, maxFailureCode), printable(f.Text, maxFailureText)
	var note, detail string
	if len(f.Detail) > maxFailureDetail {
		note = fmt.Sprintf(" (detail of %d bytes omitted, the limit is %d)", len(f.Detail), maxFailureDetail)
	} else if len(f.Detail) > 0 {
		detail = " detail=" + base64.RawURLEncoding.EncodeToString(f.Detail)
	}
	trailer := note + failureMark + url.QueryEscape(code)
	if message+note != code+": "+text {
		trailer += " text=" + base64.RawURLEncoding.EncodeToString([]byte(text))
	}
	trailer += detail + "]"
	return printable(message, wirefmt.MaxText-len(trailer)) + trailer
}

// parseErrorText reverses errorText. A text without a valid trailer is returned as it is.
func parseErrorText(s string) (message string, f *Failure) {
	message, trailer, _ := strings.Cut(s, failureMark)
	field := failureTrailer.FindStringSubmatch(trailer)
	if field == nil {
		return s, nil
	}
	code, codeErr := url.QueryUnescape(field[1])
	text, textErr := base64.RawURLEncoding.DecodeString(field[3])
	detail, detailErr := base64.RawURLEncoding.DecodeString(field[4])
	if errors.Join(codeErr, textErr, detailErr) != nil {
		return s, nil
	}
	if field[2] == "" {
		text = []byte(strings.TrimPrefix(message, code+": "))
	}
	return message, &Failure{printable(code, maxFailureCode), printable(string(text), maxFailureText), copied(detail)}
}

func handlerError(node, topic, text string) *RemoteError {
	message, f := parseErrorText(text)
	e := &RemoteError{Node: node, Topic: topic, Text: message}
	if f != nil {
		e.cause = f
	}
	return e
}

// printable replaces the control characters that the wire format forbids in text, and truncates s to limit bytes.
func printable(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\t' && r != '\n' {
			return unicode.ReplacementChar
		}
		return r
	}, s)
	return strings.ToValidUTF8(s[:min(len(s), limit)], "")
}

// EncodeHandlerError converts a handler's error to the status and text that represent it in a reply. A
// rejection (see [IsRejection]) is encoded as an ordinary handler error.
func (messengerAPI) EncodeHandlerError(err error) (wirefmt.Status, string) {
	if IsRejection(err) || !errors.Is(err, ErrNoResult) {
		return wirefmt.StatusHandlerError, errorText(err)
	}
	return statusOf(context.Background(), new(wirefmt.Envelope), err), errorText(err)
}

// DecodeHandlerError converts a status and text from EncodeHandlerError back to an outcome and an error. The
// node and topic identify the handler that failed.
func (messengerAPI) DecodeHandlerError(node, topic string, status wirefmt.Status, text string) (Outcome, error) {
	if status != wirefmt.StatusHandlerError && status != wirefmt.StatusTimeout {
		status = wirefmt.StatusForgotten // the handler received the message, so the outcome must not be NotDelivered
	}
	_, e := outcome(&wirefmt.Envelope{To: node, Topic: topic}, &wirefmt.Reply{Status: status, Text: text})
	return e.Outcome, e.Err
}
