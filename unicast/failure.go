package unicast

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Failure is an application error with a code that the caller can act on.
//
// A [Handler] or [StreamHandler] returns a *Failure, or an error that wraps one. On the caller's side,
// errors.As finds a copy inside the [*RemoteError], and the Outcome is [Handled]. If a handler returns the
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

// A Failure travels as a trailer of the error's text:
//
//	not_found: no order 7 [failure code=not_found detail=eyJpZCI6N30]
//
// Replies, stream resets, relays and remembered answers all carry that text, in every release.
// The code is query-escaped; text= and detail= are unpadded base64url. text= is left out when
// the message before the trailer is "code: text". The limits keep all of it within codec.MaxText.
const (
	failureMark      = wiretext.FailureMark
	maxFailureCode   = 64
	maxFailureText   = 512
	maxFailureDetail = 2 << 10
)

var failureTrailer = regexp.MustCompile(`^([^ ]*)( text=([\w-]*))?(?: detail=([\w-]+))?\]$`)

// errorText returns the text that reports a handler's error to its caller.
func errorText(err error) string {
	// Errors quote their input, which must not pass for a trailer.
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
	// The text travels separately only if the receiver cannot cut it out of the message.
	if message+note != code+": "+text {
		trailer += " text=" + base64.RawURLEncoding.EncodeToString([]byte(text))
	}
	trailer += detail + "]"
	return printable(message, codec.MaxText-len(trailer)) + trailer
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

// handlerError returns the error for the text that a failed handler's node sent.
func handlerError(node, topic, text string) *RemoteError {
	message, f := parseErrorText(text)
	e := &RemoteError{Node: node, Topic: topic, Text: message}
	if f != nil {
		e.cause = f
	}
	return e
}

// EncodeHandlerError converts a handler's error to the status and text that represent it in a reply. A
// rejection (see [IsRejection]) is encoded as an ordinary handler error.
//
// Deprecated:
// Internal to Parley. Return a [*Failure] from the handler, and retrieve it on the sender with errors.As.
func EncodeHandlerError(err error) (codec.Status, string) {
	if IsRejection(err) || !errors.Is(err, ErrNoResult) {
		return codec.StatusHandlerError, errorText(err)
	}
	return statusOf(context.Background(), new(codec.Envelope), err), errorText(err)
}

// DecodeHandlerError converts a status and text from [EncodeHandlerError] back to an outcome and an error. The
// node and topic identify the handler that failed.
//
// Deprecated:
// Internal to Parley. Return a [*Failure] from the handler, and retrieve it on the sender with errors.As.
func DecodeHandlerError(node, topic string, status codec.Status, text string) (Outcome, error) {
	if status != codec.StatusHandlerError && status != codec.StatusTimeout {
		status = codec.StatusForgotten // the handler has seen the message, so no status may say NOT DELIVERED
	}
	_, e := outcome(&codec.Envelope{To: node, Topic: topic}, &codec.Reply{Status: status, Text: text})
	return e.Outcome, e.Err
}

// printable replaces what package codec does not let travel as text, and cuts s at limit bytes.
func printable(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\t' && r != '\n' {
			return unicode.ReplacementChar
		}
		return r
	}, s)
	return strings.ToValidUTF8(s[:min(len(s), limit)], "")
}
