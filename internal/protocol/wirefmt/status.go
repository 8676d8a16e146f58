package wirefmt

import "fmt"

// Status is the outcome that a reply reports.
type Status uint8

// The values are used on the wire.
const (
	StatusOK            Status = iota // handled; Body is the reply
	StatusHandlerError                // the handler returned an error; Text is its text
	StatusHandlerPanic                // the handler panicked; Text is the panic value
	StatusNoHandler                   // the topic has no listener; not handled
	StatusBusy                        // the receiver is at a limit; not handled
	StatusWrongNode                   // the receiver is not the node (or instance) named in To; not handled
	StatusClosing                     // the receiver is shutting down; not handled
	StatusTimeout                     // the deadline passed while the handler ran
	StatusReplyTooLarge               // handled, but the reply is over the limit
	StatusMalformed                   // the envelope could not be read; not handled
	StatusForgotten                   // the outcome is unknown, because the cached reply was evicted or for the reason in Text
	StatusUnproven                    // the sender failed to authenticate, or is revoked; not handled
	StatusForbidden                   // the receiver's policy forbids the message; not handled
)

var statusNames = [...]string{
	StatusOK: "ok", StatusHandlerError: "handler error", StatusHandlerPanic: "handler panic",
	StatusNoHandler: "no handler", StatusBusy: "busy", StatusWrongNode: "wrong node",
	StatusClosing: "closing", StatusTimeout: "timeout", StatusReplyTooLarge: "reply too large",
	StatusMalformed: "malformed", StatusForgotten: "forgotten", StatusUnproven: "unproven", StatusForbidden: "forbidden",
}

func (s Status) known() bool { return s <= StatusForbidden }

// String returns the status in words, in lower case, such as "no handler".
func (s Status) String() string { return nameOf(s, statusNames[:], "status(%d)") }

func nameOf[T ~uint8](n T, names []string, unknown string) string {
	if int(n) < len(names) && names[n] != "" {
		return names[n]
	}
	return fmt.Sprintf(unknown, uint8(n))
}
