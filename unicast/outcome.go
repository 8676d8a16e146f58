package unicast

import (
	"context"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

// outcome says what reply tells about the message env.
func outcome(env *codec.Envelope, reply *codec.Reply) ([]byte, *Error) {
	if reply.Status == codec.StatusOK {
		return reply.Body, nil
	}
	if isKeyReused(reply) {
		return nil, notDelivered("", &refusal{reply.Text, ErrKeyReused})
	}
	if refused := rejections[reply.Status]; refused != nil {
		if strings.Contains(reply.Text, refused.Error()) {
			// The peer's text has the sentinel's words already.
			return nil, notDelivered("", &refusal{reply.Text, refused})
		}
		return nil, notDelivered("", withText(refused, reply.Text))
	}
	remote := &RemoteError{Node: env.To, Topic: env.Topic, Text: reply.Text, Panic: reply.Status == codec.StatusHandlerPanic}
	switch reply.Status {
	case noReply: // only from this node itself
		return nil, &Error{Outcome: Unknown, Err: errKeyRunning}
	case codec.StatusForgotten:
		if reply.Text != "" {
			// A handler ran, and could not tell its result. Without a text, the record of the message is gone.
			return nil, &Error{Outcome: Unknown, Err: &refusal{reply.Text, ErrNoResult}}
		}
		return nil, &Error{Outcome: Unknown, Err: ErrForgotten}
	case codec.StatusHandlerError:
		remote = handlerError(env.To, env.Topic, reply.Text)
	case codec.StatusTimeout:
		// Work that the handler began may still complete.
		remote.cause = context.DeadlineExceeded
		return nil, &Error{Outcome: Unknown, Err: remote}
	}
	return nil, &Error{Outcome: Handled, Err: remote}
}

// rejections are the causes for the statuses that mean NotDelivered.
var rejections = map[codec.Status]error{
	codec.StatusNoHandler: ErrNoListener,
	codec.StatusBusy:      ErrBusy,
	codec.StatusWrongNode: ErrWrongNode,
	codec.StatusClosing:   ErrClosing,
	codec.StatusMalformed: ErrNotUnderstood,
	codec.StatusUnproven:  ErrIdentity,
	codec.StatusForbidden: ErrForbidden,
}

// withText adds the peer's text to err, if there is one.
func withText(err error, text string) error {
	if text == "" {
		return err
	}
	return fmt.Errorf("%w: %s", err, text)
}

// refusal is a sentinel in the peer's words.
type refusal struct {
	text string
	err  error
}

func (r *refusal) Error() string { return r.text }

func (r *refusal) Unwrap() error { return r.err }

func notDelivered(url string, err error) *Error {
	return &Error{URL: url, Outcome: NotDelivered, Err: err}
}
